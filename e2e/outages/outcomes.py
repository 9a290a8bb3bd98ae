"""What a run measured, the rule that compares Kelson's outcome with etcd's, and the file that keeps outcomes."""

import json
import threading
from dataclasses import asdict, dataclass
from pathlib import Path

from e2e.lab.faults.load import ABANDONED_TTL_SECONDS
from e2e.outages.situations import Situation

GAP_FACTOR, GAP_SLACK_SECONDS = 1.5, 1.0
SUM_FACTOR, SUM_SLACK_SECONDS = 1.25, 3.0


@dataclass(frozen=True)
class Outcome:
    # The longest time in which no observer acknowledged a write.
    cluster_gap_seconds: float
    # The longest time in which one observer acknowledged none. It shows a member that is left out, but is too lax alone:
    # on slow disks, etcd's followers take three times as long as its leader.
    member_gap_seconds: float
    # If false, the run stopped waiting, and the member gap is a lower bound.
    has_resumed: bool
    has_kept_lease: bool
    # What fails a run whatever the other server does.
    violations: list[str]
    # What a reader needs to know to trust the comparison.
    notes: list[str]
    # Under repeated faults: the sum of the cluster's gaps above 1 s, and the lifetime of a lease that nobody renews.
    gap_sum_seconds: float = 0
    abandoned_seconds: float = 0

    @property
    def gaps(self) -> str:
        longest = f"{self.cluster_gap_seconds:.1f} / {'' if self.has_resumed else '>'}{self.member_gap_seconds:.1f} s"
        if not self.abandoned_seconds:
            return longest
        return f"{longest} (sum {self.gap_sum_seconds:.1f} s, abandoned lease {self.abandoned_seconds:.0f} s)"


def limit_seconds(etcd_gap_seconds: float) -> float:
    """Returns the longest gap that a gap of etcd allows Kelson."""
    return GAP_FACTOR * etcd_gap_seconds + GAP_SLACK_SECONDS


def failures(kelson: Outcome, etcd: Outcome) -> list[str]:
    """Returns what fails a situation in a single try."""
    has_lost_lease = etcd.has_kept_lease and not kelson.has_kept_lease
    return kelson.violations + (["lost a lease that etcd kept"] if has_lost_lease else [])


def is_too_slow(kelson: Outcome, etcd: Outcome) -> bool:
    """Whether this try counts against Kelson. Two such tries fail a situation."""
    if kelson.gap_sum_seconds > SUM_FACTOR * etcd.gap_sum_seconds + SUM_SLACK_SECONDS:
        return True
    if kelson.abandoned_seconds > etcd.abandoned_seconds + 2 * ABANDONED_TTL_SECONDS:
        return True
    if kelson.cluster_gap_seconds > limit_seconds(etcd.cluster_gap_seconds):
        return True
    return etcd.has_resumed and kelson.member_gap_seconds > limit_seconds(etcd.member_gap_seconds)


class Results:
    """A file with one JSON object per run. An outcome of etcd is reused for the same version, situation and try."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._lock = threading.Lock()
        lines = path.read_text().splitlines() if path and path.exists() else []
        self._records = [json.loads(line) for line in lines]

    def find_etcd(self, version: str, situation: Situation, attempt: int) -> Outcome | None:
        wanted = {"server": "etcd", "version": version, "try": attempt, "situation": repr(situation)}
        matches = (record for record in reversed(self._records) if wanted.items() <= record.items())
        return next((Outcome(**record["outcome"]) for record in matches), None)

    def add(self, seed: int, server: str, version: str, situation: Situation, attempt: int, outcome: Outcome) -> None:
        if self._path is None:
            return
        record = {"seed": seed, "server": server, "version": version, "try": attempt, "outcome": asdict(outcome)}
        with self._lock, self._path.open("a") as file:
            print(json.dumps({**record, "situation": repr(situation)}), file=file)
