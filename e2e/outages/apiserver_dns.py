"""A real kube-apiserver creates objects while DNS is down and the leader dies.

Its three members have host names and are a round trip of 100 ms apart. Writes must resume while DNS is still down, and
every acknowledged object must be listed.
"""

import signal
import time
from functools import partial
from pathlib import Path

from e2e.lab.faults.apiserver import OBJECTS, Apiserver, create
from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.environment import Environment
from e2e.lab.faults.load import TIMEOUT_SECONDS, Writer, longest_gap
from e2e.lab.gateway import retry
from e2e.lab.processes import RunError
from e2e.lab.sandbox import log
from e2e.outages.trial import await_writes

ENVIRONMENT = Environment(round_trip_ms=100, has_names=True)
# The length of each phase: healthy, without DNS, and without DNS or the old leader.
HEALTHY_SECONDS, NO_DNS_SECONDS, NO_LEADER_SECONDS = 5, 5, 15
PATIENCE_SECONDS = 30


def run(binaries: tuple[Path, Path]) -> tuple[str, list[str]]:
    """Takes the store and kube-apiserver, and returns a summary and the failures."""
    cluster = Cluster(binaries[0], ENVIRONMENT)
    cluster.prepare()
    endpoint = Apiserver(binaries[1], cluster).start()
    writer = Writer("object-", partial(create, endpoint))
    if not await_writes([writer], time.monotonic(), 0, PATIENCE_SECONDS):
        raise RunError("no write succeeded before the measurement")

    start = time.monotonic()
    time.sleep(HEALTHY_SECONDS)
    log("DNS falls silent")
    cluster.name_server.state = "silent"
    time.sleep(NO_DNS_SECONDS)
    leader = cluster.await_leader(PATIENCE_SECONDS)
    log(f"kill m{leader}")
    cluster.members[leader].stop(signal.SIGKILL)
    killed = time.monotonic()
    time.sleep(NO_LEADER_SECONDS)
    has_resumed = await_writes([writer], start, killed, PATIENCE_SECONDS)
    gap, _ = longest_gap([writer], start, time.monotonic())
    writer.stopped.set()

    failures = []
    if not has_resumed:
        failures.append("writes did not resume")
        # Lets the list show whether anything was lost as well.
        cluster.heal()
    writes = list(writer.writes)
    listed = retry(partial(endpoint.call, OBJECTS, None, TIMEOUT_SECONDS), PATIENCE_SECONDS)["items"]
    if missing := {write.key for write in writes} - {item["metadata"]["name"] for item in listed}:
        failures.append(f"{len(missing)} acknowledged objects are not listed, such as {min(missing)}")
    summary = (
        f"{len(writes)} objects acknowledged, {sum(write.sent > killed for write in writes)} of them after the leader's "
        f"death, {len(missing)} missing; longest gap {'' if has_resumed else '>'}{gap:.1f} s"
    )
    return summary, failures + cluster.violations()
