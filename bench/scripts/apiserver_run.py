"""One run of the benchmark through kube-apiserver: one store, inside a sandbox. Each step begins with a line in `run.log`."""

import json
import signal
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from apiserver_load import CLIENTS, RATE, STANDING_OBJECTS, Namespace, Sample
from apiserver_waits import idle_shares, slow_calls

from e2e.lab.faults.apiserver import STARTUP_SECONDS, Apiserver
from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.environment import Environment
from e2e.lab.faults.network import set_bridged
from e2e.lab.gateway import Endpoint, retry
from e2e.lab.processes import RunError
from e2e.lab.sandbox import log

# What kubeadm 1.34 passes to etcd, besides names, URLs and the certificates that `Cluster` sets.
KUBEADM_FLAGS = (
    "--client-cert-auth=true",
    "--trusted-ca-file=pki/ca.crt",
    "--feature-gates=InitialCorruptCheck=true",
    "--listen-metrics-urls=http://127.0.0.1:2381",
    "--snapshot-count=10000",
    "--watch-progress-notify-interval=5s",
)
TLS_PORT = 2382
STEADY_SECONDS = 10
DELETED_OBJECTS = 1000
# The pause before a measurement, in which the background work of the step before it ends.
SETTLE_SECONDS = 2
# The load runs for this long before an event, and after all members serve again.
BEFORE_SECONDS, AFTER_SECONDS = 3, 5
DOWN_SECONDS, CUT_OFF_SECONDS = 8, 20
LISTS = 5
# Kubernetes' clients share one HTTP/2 connection, whereas this one needs a connection for each waiting request. Without
# these, which last for 3 s of requests, the TLS handshakes of a short stall can overload two cores.
OPEN_CONNECTIONS = 450
# The steps of a run without events.
STEPS = 6


@dataclass(frozen=True)
class Plan:
    store: Path
    apiserver: Path
    objects: int
    has_events: bool


@dataclass(frozen=True)
class Observation:
    """What one event has done."""

    samples: list[Sample]
    # The Raft terms that have begun. Each is an election, or an attempt at one.
    terms: int
    # Times since the first request was due, each with the idle share of the machine's CPU time.
    idle: list[tuple[float, float]]
    # By kube-apiserver's metrics: the requests that were slow within it, and its slow calls to the store.
    slow_in_apiserver: int
    slow_in_store: int


@dataclass
class Result:
    server: str
    # By the label of the figure's row.
    figures: dict[str, float] = field(default_factory=dict)
    events: dict[str, Observation] = field(default_factory=dict)


class Meter:
    """Measures the duration of a `with` block, and the CPU time that all members use in it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def _read(self) -> tuple[float, float]:
        return time.monotonic(), self._cluster.cpu_seconds()

    def __enter__(self) -> None:
        time.sleep(SETTLE_SECONDS)
        self._start = self._read()

    def __exit__(self, *_: object) -> None:
        self.seconds, self.cpu_seconds = (end - start for start, end in zip(self._start, self._read(), strict=True))


def kill_leader(cluster: Cluster, leader: int) -> None:
    cluster.members[leader].stop(signal.SIGKILL)
    time.sleep(DOWN_SECONDS)
    cluster.members[leader].start()


def restart_each(cluster: Cluster, leader: int) -> None:
    """The leader goes last, so that both stores need one election."""
    for member in cluster.members[leader + 1 :] + cluster.members[: leader + 1]:
        member.stop(signal.SIGTERM)
        member.start()
        member.await_reads(STARTUP_SECONDS)
        time.sleep(SETTLE_SECONDS)


def defragment_each(cluster: Cluster, _leader: int) -> None:
    for member in cluster.members:
        member.endpoint.call("/v3/maintenance/defragment", {}, STARTUP_SECONDS)
        time.sleep(SETTLE_SECONDS)


def cut_off_follower(cluster: Cluster, leader: int) -> None:
    follower = (leader + 1) % len(cluster.members)
    set_bridged(follower, False)
    time.sleep(CUT_OFF_SECONDS)
    set_bridged(follower, True)


EVENTS = {
    "the leader is killed": kill_leader,
    "a rolling restart": restart_each,
    "defragmentation": defragment_each,
    f"a follower is cut off for {CUT_OFF_SECONDS} s": cut_off_follower,
}


def term_of(cluster: Cluster) -> int:
    """Returns the highest term of any member."""
    return max(int(retry(member.status, STARTUP_SECONDS)["raftTerm"]) for member in cluster.members)


def observe(event: Callable[[Cluster, int], None], cluster: Cluster, namespace: Namespace) -> Observation:
    """Sends requests from shortly before an event until shortly after the cluster has recovered."""

    def play() -> None:
        time.sleep(BEFORE_SECONDS)
        event(cluster, cluster.await_leader(STARTUP_SECONDS))
        for member in cluster.members:
            member.await_reads(STARTUP_SECONDS)
        time.sleep(AFTER_SECONDS)

    first_term, slow_before = term_of(cluster), slow_calls(namespace.endpoint)
    namespace.endpoint.open_connections(OPEN_CONNECTIONS)
    time.sleep(SETTLE_SECONDS)
    with ThreadPoolExecutor(2) as pool:
        playing = pool.submit(play)
        idle = pool.submit(idle_shares, playing.done)
        samples = namespace.steadily(lambda _: playing.done())
    playing.result()
    slow = (after - before for before, after in zip(slow_before, slow_calls(namespace.endpoint), strict=True))
    return Observation(samples, term_of(cluster) - first_term, idle.result(), *slow)


def expect_objects(listing: str, count: int) -> None:
    if (listed := len(json.loads(listing)["items"])) != count:
        raise RunError(f"kube-apiserver lists {listed} objects instead of {count}")


def measure_steady_load(meter: Meter, namespace: Namespace) -> dict[str, float]:
    log("a fixed rate")
    namespace.fill(STANDING_OBJECTS)
    with meter:
        samples = namespace.steadily(lambda seconds: seconds >= STEADY_SECONDS)
    if any(sample.has_failed for sample in samples):
        raise RunError("a request failed on a healthy cluster")
    percentiles = statistics.quantiles([sample.latency_seconds for sample in samples if sample.verb == "create"], n=100)
    return {
        f"the store's CPU in {STEADY_SECONDS} s of {RATE} creates, updates and gets per second each, s": meter.cpu_seconds,
        "p50 of a create at that rate, ms": percentiles[49] * 1000,
        "p99 of a create at that rate, ms": percentiles[98] * 1000,
    }


def measure_deletion(meter: Meter, endpoint: Endpoint) -> dict[str, float]:
    log("deletecollection")
    namespace = Namespace(endpoint, "deleted")
    namespace.fill(DELETED_OBJECTS)
    with meter:
        namespace.delete_collection()
    expect_objects(namespace.read(), 0)
    return {
        f"a `deletecollection` of {DELETED_OBJECTS:,} objects, s": meter.seconds,
        "the store's CPU for that, s": meter.cpu_seconds,
    }


def measure_many_objects(meter: Meter, namespace: Namespace, count: int) -> dict[str, float]:
    log("creates")
    with meter:
        namespace.fill(count)
    return {
        f"ConfigMaps of 1 KiB that {CLIENTS} clients create per second": count / meter.seconds,
        "the store's CPU for each of those, ms": meter.cpu_seconds / count * 1000,
    }


def sent_bytes(cluster: Cluster) -> float:
    """Returns the bytes that all members have sent to their gRPC clients."""
    pages = (member.endpoint.call_for_text("/metrics", None, STARTUP_SECONDS) for member in cluster.members)
    lines = (line for page in pages for line in page.splitlines())
    return sum(float(line.split()[-1]) for line in lines if line.startswith("etcd_network_client_grpc_sent_bytes_total"))


def measure_lists(cluster: Cluster, namespace: Namespace, count: int, version: str) -> dict[str, float]:
    """Lists at a resource `version` from before kube-apiserver's start. Its cache serves every other list without the store."""
    log("lists")
    times = []
    for _ in range(LISTS):
        sent, start = sent_bytes(cluster), time.monotonic()
        listing = namespace.read(f"?resourceVersion={version}&resourceVersionMatch=Exact")
        times.append(time.monotonic() - start)
        expect_objects(listing, count)
        if sent_bytes(cluster) - sent < count * 1024:
            raise RunError("kube-apiserver has served the list from its cache")
    return {f"a list of {count:,} objects from the store, s": statistics.median(times)}


def start_cluster(store: Path) -> Cluster:
    """Starts three members as kubeadm would, and waits until they serve."""
    cluster = Cluster(store, Environment(has_tls=True), client_tls_port=TLS_PORT, is_benchmark=True, flags=KUBEADM_FLAGS)
    cluster.prepare()
    return cluster


def run(plan: Plan) -> Result:
    log("startup")
    cluster = start_cluster(plan.store)
    result, meter = Result("Kelson" if cluster.is_kelson else "etcd"), Meter(cluster)
    apiserver = Apiserver(plan.apiserver, cluster)
    with meter:
        endpoint = apiserver.start()
    result.figures["kube-apiserver's first start, s"] = meter.seconds
    steady, many = Namespace(endpoint, "steady"), Namespace(endpoint, "many")
    result.figures |= measure_steady_load(meter, steady)
    result.figures |= measure_deletion(meter, endpoint)
    result.figures |= measure_many_objects(meter, many, plan.objects)
    version = json.loads(many.read("?limit=1"))["metadata"]["resourceVersion"]
    # This write puts `version` into the past, so that the next kube-apiserver's cache begins after it.
    Namespace(endpoint, "later")

    log("a restart of kube-apiserver")
    apiserver.kill()
    with meter:
        steady.endpoint = many.endpoint = apiserver.start()
        # kube-apiserver refuses such a list until it has filled its watch cache.
        retry(partial(many.read, "?resourceVersion=0&labelSelector=absent"), STARTUP_SECONDS)
    result.figures["kube-apiserver's start on those objects, s"] = meter.seconds
    time.sleep(SETTLE_SECONDS)
    result.figures |= measure_lists(cluster, many, plan.objects, version)

    if plan.has_events:
        time.sleep(AFTER_SECONDS)
        for name, event in EVENTS.items():
            log(name)
            result.events[name] = observe(event, cluster, steady)
    if violations := cluster.violations():
        raise RunError("; ".join(violations))
    return result
