"""Causes incidents on real clusters, and checks which of Kelson's alerts a real Prometheus fires.

The rules run unchanged, so an alert takes minutes. All incidents therefore happen at once, each on a cluster of its own.
"""

import base64
import contextlib
import json
import re
import signal
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from e2e.lab.gateway import CallError, Endpoint, Json, retry
from e2e.lab.members import Identity, Member, free_port, loopback
from e2e.lab.pages import page_text
from e2e.lab.prometheus import operator_labels, run_prometheus
from e2e.lab.tools import ROOT, kelson, program
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long

RULES = ROOT / "deploy/prometheus/kelson.rules.yaml"
MANUAL_URL = "https://manual.example/v1"
# The other alerts can fire because of this machine, for example if its disk is slow.
AVAILABILITY = {rule["alert"] for rule in yaml.safe_load(RULES.read_text())["groups"][0]["rules"]}
# Several times what the slowest of those alerts takes.
TIMEOUT_SECONDS = 900
# The long timeout keeps a busy machine from causing elections.
FLAGS = ("--election-timeout=3000", "--heartbeat-interval=300", "--quota-backend-bytes=4MiB", "--worker-threads=0")


def manual_job() -> Json:
    """Returns the scrape configuration that the manual shows."""
    block, _ = re.findall(r"^```yaml\n(.*?)^```", page_text("monitoring.md"), re.MULTILINE | re.DOTALL)
    (job,) = yaml.safe_load(block)["scrape_configs"]
    return job


def chart() -> tuple[Json, Json]:
    """Returns the scrape configuration that the chart's ServiceMonitor stands for, and the chart's rules."""
    values = f"monitoring.serviceMonitor.enabled=true,monitoring.rules.enabled=true,monitoring.rules.manualUrl={MANUAL_URL}"
    # With this name, only the metrics show that the job is Kelson's.
    command = [program("helm"), "template", "db", ROOT / "deploy/helm", "--set", values, "--set", "fullnameOverride=db"]
    rendered = yaml.safe_load_all(subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout)
    specs = {one["kind"]: one.get("spec") for one in rendered if one}
    (endpoint,) = specs["ServiceMonitor"]["endpoints"]
    (relabeling,) = endpoint["relabelings"]
    assert relabeling["targetLabel"] == "job"
    job = {"job_name": relabeling["replacement"], "scrape_interval": endpoint["interval"], "namespace": "default"}
    return job, specs["PrometheusRule"]


class Site:
    """Three voters that are one job of a Prometheus."""

    prometheus: Endpoint

    def __init__(self, name: str, job: Json, directory: Path, stack: contextlib.ExitStack, ending: threading.Event) -> None:
        self.job, self.directory, self.stack, self.ending = f"{job['job_name']}-{name}", directory / name, stack, ending
        self.directory.mkdir()
        # The namespace of the pods, if the Prometheus operator labels the targets.
        self.namespace: str = job.get("namespace", "")
        self.identities = [loopback(f"m{index}") for index in range(3)]
        self.members: list[Member] = []
        self.targets: dict[Member, str] = {}
        for identity in self.identities:
            self.start(identity)
        discovery = [{"files": [str(self.directory / "targets.json")]}]
        self.scrape = {"job_name": self.job, "scrape_interval": job["scrape_interval"], "file_sd_configs": discovery}

    def start(self, identity: Identity, *flags: str) -> Member:
        target = f"127.0.0.1:{free_port()}"
        flags = (*FLAGS, f"--listen-metrics-urls=http://{target}", *flags)
        member = self.stack.enter_context(Member(kelson(), identity, self.identities, *flags, directory=self.directory))
        self.members.append(member)
        self.targets[member] = target
        self.publish_targets()
        return member

    def publish_targets(self) -> None:
        groups = [
            {"targets": [target], "labels": operator_labels(self.namespace, member.name) if self.namespace else {}}
            for member, target in self.targets.items()
        ]
        staged = self.directory / "targets.new"
        staged.write_text(json.dumps(groups))
        staged.replace(self.directory / "targets.json")

    def add_replica(self) -> Member:
        identity = loopback(f"r{len(self.members)}")
        request = {"peerURLs": [identity.peer_url], "isLearner": True}
        retry(lambda: self.members[0].endpoint.call("/v3/cluster/member/add", request, 30), 120)
        self.identities.append(identity)
        replica = self.start(identity, "--replica", "--initial-cluster-state=existing")
        self.await_scrape(replica)
        return replica

    def delete_pod(self, member: Member) -> None:
        """Kills the member and removes its target, as when Kubernetes cannot schedule its pod again."""
        member.kill()
        del self.targets[member]
        self.publish_targets()

    def pause(self, seconds: float) -> None:
        assert not self.ending.wait(seconds), "the tests have ended"

    def query(self, expression: str) -> list[Json]:
        self.pause(0)
        return self.prometheus.call(f"/api/v1/query?{urllib.parse.urlencode({'query': expression})}", None, 30)["data"]["result"]

    def await_scrape(self, member: Member) -> None:
        """Waits until the member serves, and Prometheus has scraped it since."""
        member.await_reads(TIMEOUT_SECONDS)
        expression = f'timestamp(etcd_server_has_leader{{instance="{self.targets[member]}"}}) > {time.time()}'
        eventually("a scrape", lambda: self.query(expression), TIMEOUT_SECONDS, interval=1, tolerate=CallError)

    def put(self, size: int = 1) -> bool:
        """Writes through any member that takes the write."""
        request = {"key": "YQ==", "value": base64.b64encode(bytes(size)).decode()}
        for member in self.members:
            with contextlib.suppress(CallError):
                return bool(member.endpoint.call("/v3/kv/put", request, 30))
        return False

    def alerts(self, window: str = "") -> set[str]:
        """Returns the alerts that fire now, or have fired within `window`."""
        series = f'ALERTS{{job="{self.job}", namespace="{self.namespace}", alertstate="firing"}}'
        found = self.query(f"last_over_time({series}[{window}])" if window else series)
        return {one["metric"]["alertname"] for one in found} & AVAILABILITY

    def expect(self, *names: str, meanwhile: Callable[[], object] = lambda: None) -> str:
        """Waits for these alerts, and checks that no other has ever fired. Returns how long they took."""
        expected, began = {f"Kelson{name}" for name in names}, time.monotonic()

        def have_fired() -> bool:
            meanwhile()
            return self.alerts() >= expected

        eventually(f"{sorted(expected)} in {self.job}", have_fired, TIMEOUT_SECONDS, interval=2)
        assert self.alerts("1h") == expected
        return f"{', '.join(sorted(expected))} within {time.monotonic() - began:.0f} s"


Incident = Callable[[Site], str]


def a_voter_dies_and_returns(site: Site) -> str:
    site.add_replica()
    site.members[2].kill()
    result = site.expect("MemberDown", "QuorumAtRisk")
    (down,) = site.query(f'ALERTS{{job="{site.job}", alertname="KelsonMemberDown"}}')
    assert down["metric"]["instance"] == site.targets[site.members[2]]
    site.members[2].start()
    eventually("the end of the alerts", lambda: not site.alerts(), TIMEOUT_SECONDS, interval=2)
    return result


def a_replica_dies(site: Site) -> str:
    site.add_replica().kill()
    return site.expect("MemberDown")


def two_voters_die_beside_a_replica(site: Site) -> str:
    site.add_replica()
    for member in site.members[1:3]:
        member.kill()
    return site.expect("MemberDown", "QuorumLost", "NoLeader")


def all_hosts_die(site: Site) -> str:
    for member in site.members:
        member.kill()
    return site.expect("MemberDown", "QuorumLost")


def the_leader_keeps_crashing(site: Site) -> str:
    crashing = site.members[0]
    transfer = {"targetID": crashing.status()["header"]["member_id"]}

    def leads() -> bool:
        for other in site.members[1:]:
            with contextlib.suppress(CallError):
                other.endpoint.call("/v3/maintenance/transfer-leadership", transfer, 30)
        return crashing.status().get("leader") == transfer["targetID"]

    for _ in range(4):
        eventually("the leadership", leads, TIMEOUT_SECONDS, interval=1, tolerate=CallError)
        crashing.kill()
        eventually("a new leader", site.put, TIMEOUT_SECONDS, interval=1)
        crashing.start()
        site.await_scrape(crashing)
    return site.expect("FrequentElections", "MemberRestarting")


def the_quota_fills(site: Site) -> str:
    while site.put(500_000):
        site.pause(0)
    return site.expect("NoSpaceAlarm", "RequestsFailing", meanwhile=site.put)


def a_rolling_restart(site: Site) -> str:
    # Together the three are down for longer than any alert waits.
    for member in site.members:
        member.stop(signal.SIGTERM)
        for _ in range(14):
            site.pause(5)
            site.put()
        member.start()
        member.await_reads(TIMEOUT_SECONDS)
    site.await_scrape(site.members[-1])
    pending = f'ALERTS{{job="{site.job}", alertname=~"{"|".join(AVAILABILITY)}"}}'
    eventually("no pending alert", lambda: site.put() and not site.query(pending), TIMEOUT_SECONDS, interval=2)
    assert site.query(f"last_over_time({pending}[1h])"), "Prometheus has not noticed the restarts"
    assert not site.alerts("1h")
    return "no alert"


def a_pod_is_gone(site: Site) -> str:
    site.delete_pod(site.members[2])
    return site.expect("MemberDown", "QuorumAtRisk")


def all_pods_are_gone(site: Site) -> str:
    for member in site.members:
        site.delete_pod(member)
    return site.expect("QuorumLost")


WITH_THE_MANUAL = (
    a_voter_dies_and_returns,
    a_replica_dies,
    two_voters_die_beside_a_replica,
    all_hosts_die,
    the_leader_keeps_crashing,
    the_quota_fills,
    a_rolling_restart,
)
WITH_THE_CHART = (a_pod_is_gone, all_pods_are_gone, all_hosts_die)
INCIDENTS = [*(("manual", one) for one in WITH_THE_MANUAL), *(("chart", one) for one in WITH_THE_CHART)]


def perform(incident: Incident, site: Site) -> str:
    for member in site.members:
        site.await_scrape(member)
    return incident(site)


@pytest.fixture(scope="module")
def outcomes(module_scratch: Path) -> Iterator[dict[tuple[str, Incident], Future[str]]]:
    chart_job, chart_rules = chart()
    (module_scratch / "chart.rules.yaml").write_text(json.dumps(chart_rules))
    setups = {"manual": (manual_job(), RULES), "chart": (chart_job, module_scratch / "chart.rules.yaml")}
    ending, futures = threading.Event(), {}
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(INCIDENTS)) as pool:
        try:
            for setup, (job, rules) in setups.items():
                directory = module_scratch / setup
                directory.mkdir()
                sites = {one: Site(one.__name__, job, directory, stack, ending) for name, one in INCIDENTS if name == setup}
                scrapes = [site.scrape for site in sites.values()]
                configuration = {"global": {"evaluation_interval": "15s"}, "rule_files": [str(rules)], "scrape_configs": scrapes}
                prometheus = stack.enter_context(run_prometheus(configuration, directory))
                for incident, site in sites.items():
                    site.prometheus = prometheus
                    futures[setup, incident] = pool.submit(perform, incident, site)
            yield futures
        finally:
            ending.set()


@pytest.mark.parametrize(("setup", "incident"), INCIDENTS, ids=lambda value: getattr(value, "__name__", value))
def test_an_incident_fires_exactly_its_alerts(outcomes, setup, incident, record_property):
    record_property("measurement", f"{setup}, {incident.__name__}: {outcomes[setup, incident].result()}")


def test_every_alert_of_the_chart_links_to_a_page_of_the_manual():
    rules = [rule for group in chart()[1]["groups"] for rule in group["rules"]]
    assert {rule["alert"] for rule in rules} > AVAILABILITY
    for rule in rules:
        address, path = rule["annotations"]["runbook_url"].split("/docs/")
        assert address == MANUAL_URL and (ROOT / "docs" / path.partition("#")[0]).is_file(), rule
