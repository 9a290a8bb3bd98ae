"""One store's part in the simultaneous comparison below kube-apiserver. Two sandboxes run it at the same time.

Each has a cluster and a kube-apiserver of its own. They share the file system and the monotonic clock, and use both to begin
each round together.
"""

import time
from dataclasses import dataclass
from pathlib import Path

from apiserver_load import STANDING_OBJECTS, VERBS, Namespace
from apiserver_run import STEADY_SECONDS, start_cluster

from e2e.lab.faults.apiserver import STARTUP_SECONDS, Apiserver
from e2e.lab.processes import RunError
from e2e.lab.sandbox import log
from e2e.lab.waiting import eventually

# The first round begins this long after both sides are ready, so that the work of their startup has ended.
SETTLE_SECONDS = 5
# The pause between two rounds, in which the last requests end.
PAUSE_SECONDS = 1
READY_FILE = "ready"


@dataclass(frozen=True)
class Side:
    store: Path
    apiserver: Path
    rounds: int
    # Requests per second of each verb.
    rate: int
    # The directory of the other side's sandbox.
    other: Path
    # Whether this side's requests fall between those of the other.
    is_second: bool


def meet(other: Path) -> float:
    """Waits until the other side is ready too, and returns the time at which the later one was."""
    own, draft = time.monotonic(), Path(f"{READY_FILE}.new")
    draft.write_text(repr(own))
    draft.rename(READY_FILE)
    eventually("the other store", (other / READY_FILE).exists, STARTUP_SECONDS, interval=0.1)
    return max(own, float((other / READY_FILE).read_text()))


def run_side(side: Side) -> list[float]:
    """Returns the members' CPU time per request in each round, in seconds."""
    log("startup")
    cluster = start_cluster(side.store)
    namespace = Namespace(Apiserver(side.apiserver, cluster).start(), "steady")
    namespace.fill(STANDING_OBJECTS)
    offset = 0.5 / (side.rate * len(VERBS)) if side.is_second else 0
    first_start, rounds = meet(side.other) + SETTLE_SECONDS + offset, []
    for number in range(side.rounds):
        time.sleep(max(0, first_start + number * (STEADY_SECONDS + PAUSE_SECONDS) - time.monotonic()))
        log(f"round {number + 1}")
        before = cluster.cpu_seconds()
        samples = namespace.steadily(lambda seconds: seconds >= STEADY_SECONDS, side.rate)
        if any(sample.has_failed for sample in samples):
            raise RunError("a request failed on a healthy cluster")
        rounds.append((cluster.cpu_seconds() - before) / len(samples))
    if violations := cluster.violations():
        raise RunError("; ".join(violations))
    return rounds
