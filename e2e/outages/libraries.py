"""What programs on client libraries other than etcd's Go client see during a fault, on Kelson and on etcd.

All programs run at once, against one cluster for each fault and server. Each client, named LIBRARY:ROUTE:KEEPALIVES, is compared with itself
on etcd. Kelson fails at once if a client has doubled writes and has none on etcd, or if a client does no work before the fault. It also fails
if a client does worse in the same way in each try:

* more failed requests than on etcd, plus 10%, plus the requests of 2 s;
* a watch that is silent for over 3 s longer; or
* more doubled writes, ended watches or lost leases.
"""

import base64
import bisect
import contextlib
import itertools
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from e2e.lab.faults.cluster import STARTUP_SECONDS, Cluster
from e2e.lab.faults.environment import Environment
from e2e.lab.gateway import CallError, Json, retry
from e2e.lab.processes import RunError
from e2e.lab.sandbox import Sandboxes, background, log
from e2e.lab.waiting import TimedOut, eventually
from e2e.outages.library_builds import Command
from e2e.outages.library_clients import (
    REQUESTS_PER_SECOND,
    SICK,
    TLS_PORT,
    Backends,
    Client,
    start_program,
)
from e2e.outages.situations import Step
from e2e.outages.trial import perform

EVERYONE = (0, 1, 2)
PROGRAM_STARTUP_SECONDS = 90
# The fault begins once no request has failed for this long. A client with all endpoints connects to the other members meanwhile.
BEFORE_SECONDS = 6
# After a long cut, TCP's backoff can delay the recovery by about the length of the cut.
RECOVERY_SECONDS = 60
# The programs run for this long after all members have recovered. A lease that is no longer renewed expires meanwhile.
AFTER_SECONDS = 18
# A balancer with probes drops a member this long after a cut.
PROBE_SECONDS = 2
BETWEEN_RESTARTS_SECONDS = 5
TICK_SECONDS = 0.5
# The tolerances for chance. An election takes up to 2 s, and a library adds a random backoff before it connects again.
FAILURES_FACTOR, FAILURES_SLACK = 1.1, 2 * REQUESTS_PER_SECOND
SILENCE_SLACK_SECONDS = 3
DOUBLED_ONLY_HERE = "doubled writes, and none on etcd"


@dataclass(frozen=True)
class Experience:
    """What one client saw from the start of the fault."""

    requests: int
    failed: int
    doubled_writes: int
    # Only a watch that has had an event counts, so the attempts to start another do not.
    ended_watches: int
    # The longest time from an acknowledged write of the watched key until the next event.
    silence_seconds: float
    lost_leases: int

    HEADING = "  failed doubled ended silent leases"

    def __str__(self) -> str:
        return f"{self.failed:4}/{self.requests:<3} {self.doubled_writes:7} {self.ended_watches:5} {self.silence_seconds:4.1f} s {self.lost_leases:6}"


def cut(members: tuple[int, ...], seconds: int, cluster: Cluster, backends: Backends) -> None:
    log(f"cutting off {members} for {seconds} s")
    perform(Step("isolate", members, seconds), cluster)
    time.sleep(PROBE_SECONDS)
    backends.unready = set(members)
    time.sleep(seconds - PROBE_SECONDS)
    cluster.router.heal()
    backends.unready = set()


def short_outages(cluster: Cluster, backends: Backends) -> None:
    # The pauses differ, so that the outages hit different parts of the 10 s between two pings.
    for pause_seconds in (0, 8, 9, 10):
        time.sleep(pause_seconds)
        cut(EVERYONE, 3, cluster, backends)


def rolling_restart(cluster: Cluster, backends: Backends) -> None:
    # The balancers take the members in the same order, so their clients meet every restart.
    for number in EVERYONE[SICK:] + EVERYONE[:SICK]:
        log(f"restarting member {number}")
        member, backends.unready = cluster.members[number], {number}
        member.stop(signal.SIGTERM)
        member.start()
        member.await_reads(STARTUP_SECONDS)
        backends.unready = set()
        time.sleep(BETWEEN_RESTARTS_SECONDS)


FAULTS: dict[str, Callable[[Cluster, Backends], None]] = {
    "cut-off-follower": partial(cut, (SICK,), 20),
    "short-outages": short_outages,
    "long-outage": partial(cut, EVERYONE, 45),
    "rolling-restart": rolling_restart,
}


def write_ticks(cluster: Cluster, ticks: list[tuple[float, float]]) -> None:
    """Keeps writing the key that the clients watch. Appends the monotonic start and end of each acknowledged write to `ticks`."""
    for member in itertools.cycle(member for number, member in enumerate(cluster.members) if number != SICK):
        with contextlib.suppress(CallError):
            start = time.monotonic()
            member.endpoint.call("/v3/kv/put", {"key": base64.b64encode(b"tick").decode()}, 1)
            ticks.append((start, time.monotonic()))
        time.sleep(TICK_SECONDS)


def read_versions(cluster: Cluster) -> dict[str, int]:
    """Returns how often each key has been put."""
    everything = partial(cluster.members[0].endpoint.call, "/v3/kv/range", {"key": "AA==", "range_end": "AA=="}, 10)
    return {base64.b64decode(pair["key"]).decode(): int(pair["version"]) for pair in retry(everything, STARTUP_SECONDS).get("kvs", [])}


def await_work(cluster: Cluster, clients: list[Client]) -> None:
    """Returns once all clients have worked without a failure for `BEFORE_SECONDS`. Raises `RunError` if one does not, or its keys are missing."""

    def is_steady(client: Client) -> bool:
        start = time.monotonic() - BEFORE_SECONDS
        return client.has_worked_since(start) and client.reports["renewed"][0] < start and not client.times("failed", start)

    try:
        eventually("steady work", lambda: all(map(is_steady, clients)), PROGRAM_STARTUP_SECONDS, interval=TICK_SECONDS)
    except TimedOut:
        idle = ", ".join(client.name for client in clients if not is_steady(client))
        raise RunError(f"no steady work before the fault: {idle}") from None
    keys = read_versions(cluster)
    for client in clients:
        if f"leases/{client.name}" not in keys or not any(key.startswith(f"puts/{client.name}/") for key in keys):
            raise RunError(f"the keys of {client.name} are missing before the fault")


def summarize(client: Client, began: float, ended: float, ticks: list[tuple[float, float]], versions: dict[str, int]) -> Experience:
    """Raises `RunError` if the client has stopped making requests, because it would then report no failures."""
    served, failed = len(client.times("served", began)), len(client.times("failed", began))
    if served + failed < 0.75 * (ended - began) * REQUESTS_PER_SECOND:
        raise RunError(f"{client.name} finished only {served + failed} requests in {ended - began:.0f} s")
    events = sorted([*client.reports["event"], ended])
    waits = [events[bisect.bisect(events, start)] - end for start, end in ticks if began < start < ended]
    return Experience(
        requests=served + failed,
        failed=failed,
        doubled_writes=sum(version > 1 for key, version in versions.items() if key.startswith(f"puts/{client.name}/")),
        ended_watches=len({bisect.bisect(events, moment) for moment in client.times("watch-ended", began)}),
        silence_seconds=max([0, *waits]),
        lost_leases=int(f"leases/{client.name}" not in versions),
    )


def run(trial: tuple[Path, dict[str, Command], str]) -> dict[str, Json]:
    """Takes the server, the program of each library, and the fault. Returns the fields of an `Experience` for each client."""
    binary, programs, fault = trial
    cluster = Cluster(binary, Environment(has_tls=True), client_tls_port=TLS_PORT)
    cluster.prepare()
    backends = Backends([host.client_address for host in cluster.hosts])
    ticks: list[tuple[float, float]] = []
    background(partial(write_ticks, cluster, ticks))
    clients = [client for library, command in programs.items() for client in start_program(library, command, backends)]
    await_work(cluster, clients)
    if cluster.leader() != 0:
        raise RunError("the leader changed before the fault")

    began, cluster.router.lag_seconds = time.monotonic(), 0
    FAULTS[fault](cluster, backends)
    for member in cluster.members:
        member.await_reads(RECOVERY_SECONDS)
    time.sleep(AFTER_SECONDS)
    ended, versions = time.monotonic(), read_versions(cluster)
    log(f"doubled writes: {[key for key, version in versions.items() if version > 1 and key.startswith('puts/')]}")
    log(f"the machine stalled for up to {cluster.router.lag_seconds:.2f} s")
    if violations := cluster.violations():
        raise RunError("; ".join(violations))
    return {client.name: vars(summarize(client, began, ended, ticks, versions)) for client in clients}


def failures(kelson: Experience, etcd: Experience) -> list[str]:
    checks = [
        (kelson.doubled_writes > etcd.doubled_writes, "more doubled writes" if etcd.doubled_writes else DOUBLED_ONLY_HERE),
        (kelson.failed > etcd.failed * FAILURES_FACTOR + FAILURES_SLACK, "more failed requests"),
        (kelson.ended_watches > etcd.ended_watches, "more ended watches"),
        (kelson.silence_seconds > etcd.silence_seconds + SILENCE_SLACK_SECONDS, "a longer silence"),
        (kelson.lost_leases > etcd.lost_leases, "a lost lease"),
    ]
    return [text for has_failed, text in checks if has_failed]


def compare(
    fault: str, servers: dict[str, Path], programs: dict[str, Command], sandboxes: Sandboxes, show: Callable[[str], None], logs: Path
) -> set[tuple[str, str]]:
    """Plays a fault on both servers at once, and shows the counts. Returns pairs of a client and a way in which it did worse on Kelson."""
    pool = ThreadPoolExecutor()
    results = pool.map(lambda name: sandboxes.call(run, (servers[name], programs, fault), logs / name), ("kelson", "etcd"))
    # Waiting for the threads here would delay Ctrl-C.
    pool.shutdown(wait=False)
    kelson, etcd = ({client: Experience(**fields) for client, fields in result.items()} for result in results)
    found = {client: failures(kelson[client], etcd[client]) for client in kelson}
    rows = [f"  {client:32}{kelson[client]}        {etcd[client]}  {'; '.join(texts)}".rstrip() for client, texts in found.items()]
    show("\n".join([f"{logs.name:26} Kelson:{Experience.HEADING}   etcd:{Experience.HEADING}", *rows]))
    return {(client, text) for client, texts in found.items() for text in texts}


def judge(play: Callable[[Path], set[tuple[str, str]]], logs: list[Path]) -> list[str]:
    """Returns why Kelson fails, after at most one try for each of `logs`."""
    tries = []
    for directory in logs:
        try:
            tries.append(play(directory))
        except RunError as error:
            return [str(error)]
        doubled = {(client, text) for client, text in tries[-1] if text == DOUBLED_ONLY_HERE}
        found = doubled | set.intersection(*tries)
        if doubled or not found:
            break
    return [f"{client}: {text}" for client, text in sorted(found)]
