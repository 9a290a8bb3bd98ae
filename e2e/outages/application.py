"""What an application on etcd's Go client sees while one member is sick, or while the whole cluster is in trouble.

Two copies of the program in go_application/ run at once. One has all endpoints, or one address for all members. The other has only the last
member, which is never the sick one. While a minority is sick, no request of either may fail that starts more than 2 s after the sick member
has stopped serving, no watch may be silent for more than 6 s, no lease may be lost, and a contended lock must keep changing hands. With
--client-failover-all-watches=false, only a watch that requires a leader has that limit. While all members are in trouble, Kelson must do
about as well as each control.
No write may ever happen twice, and no event may be missed or repeated.
"""

import itertools
import json
import shutil
import subprocess
import time
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from e2e.lab.faults.balancer import balance
from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.environment import Environment
from e2e.lab.faults.load import Writer, put
from e2e.lab.faults.network import HUB_ADDRESS
from e2e.lab.gateway import Endpoint, Json
from e2e.lab.processes import RunError, build_go, command
from e2e.lab.sandbox import Sandboxes, log
from e2e.lab.tools import ROOT
from e2e.outages.situations import Step
from e2e.outages.trial import perform

FAULT_SECONDS = 30
# The application runs for this long before the fault, and after it.
BEFORE_SECONDS, AFTER_SECONDS = 3, 10
# What docs/reference/guarantees.md promises while a minority is sick.
FAILING_SECONDS, SILENCE_SECONDS = 2, 6
SLOW_SECONDS = 1
# A waiter's write can wait on the sick member for the request timeout of 7 s, and its watch can then be silent too.
LOCK_GAP_SECONDS = 7 + SILENCE_SECONDS
# The failed requests that chance can add in a comparison with a control: those of half a second.
FAILURES_SLACK = 11
PASSWORD = "password"
TLS_PORT = 2479


@dataclass(frozen=True)
class Scenario:
    """One fault. Member 0 leads. `sick` is a member that the fault stops, or `None` if the fault concerns all alike."""

    name: str
    fault: Step
    sick: int | None
    environment: Environment
    has_password: bool = False
    client_version: str = "3.7"
    moves_all_watches: bool = True
    has_contended_lock: bool = False
    # If above 0, the first copy has the address of a balancer. That passes this many connections to the sick member, and then takes turns.
    sick_connections: int = 0
    # A harmless fault that precedes `fault`.
    prelude: Step | None = None
    # The time in which requests may fail, after the sick member has stopped serving.
    failing_seconds: float = FAILING_SECONDS

    @property
    def copies(self) -> tuple[str, str]:
        """Returns what each copy of the application connects to."""
        return "one address" if self.sick_connections else "all endpoints", "one endpoint"


@dataclass(frozen=True)
class Experience:
    """What one copy of the application saw."""

    requests: int
    failed: int
    # The failed requests that started after the scenario's `failing_seconds` had passed.
    failed_late: int
    slow: int
    silence_seconds: float
    # Among the watches that require a leader.
    leader_silence_seconds: float
    lost_leases: int
    repeated_writes: int
    wrong_events: int
    # It is 0 without a contended lock.
    lock_gap_seconds: float
    lock_overlaps: int

    def __str__(self) -> str:
        return (
            f"{self.failed} of {self.requests} failed ({self.failed_late} late), {self.slow} above {SLOW_SECONDS} s, "
            f"watch silent {self.silence_seconds:.1f} s ({self.leader_silence_seconds:.1f} s if it requires a leader), "
            f"{self.lost_leases} leases lost, {self.repeated_writes} writes repeated"
            + (f", lock not handed on for {self.lock_gap_seconds:.1f} s" if self.lock_gap_seconds else "")
        )


def scenarios() -> list[Scenario]:
    three, five, everyone = Environment(), Environment(size=5), (0, 1, 2)
    sick = [
        Scenario("a follower is cut off", Step("isolate", (1,), FAULT_SECONDS), 1, three),
        Scenario("the leader is cut off", Step("isolate", (0,), FAULT_SECONDS), 0, three),
        Scenario("the leader receives nothing", Step("drop-received", (0,), FAULT_SECONDS), 0, three),
        Scenario("a follower's disk hangs", Step("stall-disk", (1,), FAULT_SECONDS), 1, three),
        Scenario("the leader's disk hangs", Step("stall-disk", (0,), FAULT_SECONDS), 0, three),
    ]
    cut_off, hung, secured = sick[0], sick[3], Environment(has_tls=True)
    return [
        *sick,
        *(replace(one, name=f"{one.name}, TLS and a password", environment=secured, has_password=True) for one in sick),
        *(replace(one, name=f"{one.name}, five members", environment=five) for one in sick),
        *(replace(one, name=f"{one.name}, client 3.5", client_version="3.5") for one in sick),
        # It goes on hearing the leader until TCP stops for want of acknowledgments, or the leader finds the connection silent.
        Scenario("a follower sends nothing", Step("drop-sent", (1,), FAULT_SECONDS), 1, three, failing_seconds=5),
        Scenario("the leader and a follower are cut off together", Step("split", (0, 1), FAULT_SECONDS), 1, five),
        *(Scenario(f"all links are cut for {time} s", Step("isolate", everyone, time), None, three) for time in (3, 10, 40)),
        Scenario("all disks hang for 10 s", Step("stall-disk", everyone, 10), None, three),
        Scenario("all disks are slow", Step("restore-links", (), 15), None, Environment(fsync_ms=600, slow=everyone)),
        Scenario("the leader dies, at round trips of 300 ms", Step("kill", (0,), 15), None, Environment(round_trip_ms=300)),
        *(replace(one, name=f"{one.name}, plain watches stay", moves_all_watches=False) for one in (cut_off, hung)),
        *(replace(one, name=f"{one.name}, a contended lock", has_contended_lock=True) for one in sick),
        *(replace(one, name=f"{one.name}, one address", sick_connections=1) for one in sick),
        replace(cut_off, name=f"{cut_off.name}, one address that leads there twice more", sick_connections=3),
        replace(cut_off, name=f"{cut_off.name}, one address, TLS and a password", environment=secured, has_password=True, sick_connections=1),
        # The application and its four contenders all begin on the sick member.
        replace(cut_off, name=f"{cut_off.name}, one address, a contended lock", has_contended_lock=True, sick_connections=5),
        Scenario("all links are cut for 10 s, one address", Step("isolate", everyone, 10), None, three, sick_connections=1),
        replace(cut_off, name="a follower loses one link after the other, one address", prelude=Step("cut-link", (1, 2), 8), sick_connections=1),
    ]


def build(client_version: str, directory: Path) -> Path:
    """Builds the application with the client that e2e/go.mod names, or with the newest release of another minor version."""
    program, source = directory / f"application-{client_version}", directory / f"source-{client_version}"
    if f"client/v3 v{client_version}." in (ROOT / "e2e/go.mod").read_text():
        return build_go("outages/go_application", program)
    shutil.copytree(ROOT / "e2e/outages/go_application", source)
    for words in (["mod", "init", "application"], ["get", f"go.etcd.io/etcd/client/v3@v{client_version}"], ["mod", "tidy"], ["build", "-o", str(program)]):
        command("go", "-C", source, *words)
    return program


def enable_auth(endpoint: Endpoint) -> dict[str, str]:
    """Gives root a password, and returns the header that identifies root."""
    root = {"name": "root", "password": PASSWORD}
    endpoint.call("/v3/auth/user/add", root, 10)
    endpoint.call("/v3/auth/role/add", {"name": "root"}, 10)
    endpoint.call("/v3/auth/user/grant", {"user": "root", "role": "root"}, 10)
    endpoint.call("/v3/auth/enable", {}, 10)
    return {"Authorization": endpoint.call("/v3/auth/authenticate", root, 10)["token"]}


def start_application(program: Path, scenario: Scenario, addresses: list[str], prefix: str) -> subprocess.Popen[str]:
    """Returns once the application is at work."""
    urls = [f"https://{address}:{TLS_PORT}" if scenario.environment.has_tls else f"http://{address}:2379" for address in addresses]
    flags = [f"--endpoints={','.join(urls)}", f"--prefix={prefix}"]
    if scenario.environment.has_tls:
        flags.append("--ca-file=pki/ca.crt")
    if scenario.has_password:
        flags.append(f"--password={PASSWORD}")
    if scenario.has_contended_lock:
        flags.append("--contended-lock")
    process = subprocess.Popen([program, *flags], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    if not process.stdout or process.stdout.readline() != "ready\n":
        raise RunError("the application did not start")
    return process


def summarize(report: Json, stopped_serving: float, failing_seconds: float) -> Experience:
    """`stopped_serving` is in seconds since the Unix epoch."""
    failed = [request for request in report["requests"] if request["error"]]
    for request in failed:
        log(f"a request that started {request['start'] - stopped_serving:.2f} s after the member stopped serving: {request['error']}")
    return Experience(
        requests=len(report["requests"]),
        failed=len(failed),
        failed_late=sum(request["start"] > stopped_serving + failing_seconds for request in failed),
        slow=sum(request["seconds"] > SLOW_SECONDS for request in report["requests"]),
        silence_seconds=report["silence_seconds"],
        leader_silence_seconds=report["leader_silence_seconds"],
        lost_leases=report["lost_leases"],
        repeated_writes=report["repeated_writes"],
        wrong_events=report["wrong_events"],
        lock_gap_seconds=report["lock_gap_seconds"],
        lock_overlaps=report["lock_overlaps"],
    )


def run(trial: tuple[Path, Path, Scenario]) -> list[Json]:
    """Takes the server, the application and the scenario. Returns the fields of an `Experience` for each of its `copies`."""
    binary, program, scenario = trial
    # etcd ignores this variable, whereas it would refuse the flag.
    variables = {} if scenario.moves_all_watches else {"ETCD_CLIENT_FAILOVER_ALL_WATCHES": "false"}
    tls_port = TLS_PORT if scenario.environment.has_tls else None
    may_stall = scenario.fault.action == "stall-disk"
    cluster = Cluster(binary, scenario.environment, may_stall=may_stall, client_tls_port=tls_port, variables=variables)
    cluster.prepare()
    headers = enable_auth(cluster.members[0].endpoint) if scenario.has_password else {}
    addresses = [host.client_address for host in cluster.hosts]
    if scenario.sick_connections:
        sick = scenario.sick or 0
        turns = itertools.cycle(addresses[sick + 1 :] + addresses[: sick + 1])
        balance(tls_port or 2379, itertools.chain([addresses[sick]] * scenario.sick_connections, turns))
    applications = [
        start_application(program, scenario, [HUB_ADDRESS] if scenario.sick_connections else addresses, "first"),
        start_application(program, scenario, addresses[-1:], "second"),
    ]
    # A member whose disk hangs serves from memory for a while. Writes through the gateway, which are never turned away, show for how long.
    gateway = Endpoint.at(f"http://{addresses[scenario.sick or 0]}:2379", headers=headers)
    probe = Writer("probe/", partial(put, gateway))
    cluster.slow_down_disks()
    time.sleep(BEFORE_SECONDS)
    if scenario.prelude:
        perform(scenario.prelude, cluster)
        time.sleep(scenario.prelude.wait_seconds)

    log(scenario.name)
    began = time.monotonic()
    perform(scenario.fault, cluster)
    time.sleep(scenario.fault.wait_seconds)
    served = [write.acknowledged for write in probe.writes if write.acknowledged < began + scenario.fault.wait_seconds - 1]
    stopped_serving = max([began, *served]) + time.time() - time.monotonic()
    probe.stopped.set()
    cluster.heal()
    for disk in cluster.stallable_disks:
        disk.delay_seconds = 0
    time.sleep(AFTER_SECONDS)

    reports = [json.loads(application.communicate("")[0]) for application in applications]
    if violations := cluster.violations():
        raise RunError("; ".join(violations))
    return [vars(summarize(report, stopped_serving, scenario.failing_seconds)) for report in reports]


def failures(scenario: Scenario, kelson: Experience, controls: list[Experience]) -> list[str]:
    checks = [
        (kelson.repeated_writes > 0, "a write happened twice"),
        (kelson.wrong_events > 0, "an event was missed or repeated"),
        (kelson.lock_overlaps > 0, "a lock had two holders"),
    ]
    if scenario.sick is not None:
        silence = kelson.silence_seconds if scenario.moves_all_watches else kelson.leader_silence_seconds
        checks += [
            (kelson.failed_late > 0, "requests kept failing"),
            (silence > SILENCE_SECONDS, "a watch was silent for too long"),
            (kelson.lost_leases > 0, "a lease was lost"),
            (kelson.lock_gap_seconds > LOCK_GAP_SECONDS, "a lock was not handed on"),
        ]
    else:
        checks += [
            (any(kelson.failed > control.failed * 1.1 + FAILURES_SLACK for control in controls), "more requests failed than on a control"),
            (any(kelson.lost_leases > control.lost_leases for control in controls), "more leases were lost than on a control"),
        ]
    return [text for has_failed, text in checks if has_failed]


def judge(scenario: Scenario, servers: list[Path], program: Path, sandboxes: Sandboxes, logs: Path) -> tuple[list[str], list[str]]:
    """Plays a scenario on Kelson, which is the first of `servers`, and on the controls. Returns the measurements and Kelson's failures."""
    results = [sandboxes.call(run, (server, program, scenario), logs / f"{place}-{server.name}") for place, server in enumerate(servers)]
    lines, found = [], []
    for place, endpoints in enumerate(scenario.copies):
        seen = [Experience(**result[place]) for result in results]
        lines += [f"{endpoints}, {server.name}: {experience}" for server, experience in zip(servers, seen, strict=True)]
        found += [f"with {endpoints}, {failure}" for failure in failures(scenario, seen[0], seen[1:])]
    return lines, found
