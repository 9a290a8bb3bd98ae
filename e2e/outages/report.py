"""Formats the verdicts of the suite, and the coverage of a set of seeds."""

from collections import Counter
from dataclasses import dataclass, field
from statistics import median

from e2e.outages.outcomes import Outcome
from e2e.outages.situations import Situation


@dataclass
class Verdict:
    seed: int
    situation: Situation
    # The outcomes of Kelson and etcd in each try.
    tries: list[tuple[Outcome, Outcome]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def line(verdict: Verdict) -> str:
    gaps = ", then ".join(f"Kelson {kelson.gaps}, etcd {etcd.gaps}" for kelson, etcd in verdict.tries)
    notes = list(verdict.notes)
    for pair in verdict.tries:
        for server, outcome in zip(("Kelson", "etcd"), pair, strict=True):
            notes += [f"{server}: {note}" for note in outcome.notes + ([] if outcome.has_kept_lease else ["lease lost"])]
    text = f"{'FAILED' if verdict.failures else 'ok':6} {verdict.seed:3} {verdict.situation}: "
    text += "; ".join(filter(None, [gaps, *verdict.failures]))
    return text + (f" ({'; '.join(dict.fromkeys(notes))})" if notes else "")


def _gaps(outcomes: list[Outcome]) -> str:
    """Returns the cells with the median and the maximum of both gaps."""
    if not outcomes:
        return "- | -"
    cluster = [outcome.cluster_gap_seconds for outcome in outcomes]
    member = [outcome.member_gap_seconds for outcome in outcomes]
    bound = "" if all(outcome.has_resumed for outcome in outcomes) else ">"
    return f"{median(cluster):.1f} / {median(member):.1f} s | {max(cluster):.1f} / {bound}{max(member):.1f} s"


def table(verdicts: list[Verdict]) -> str:
    """Returns a Markdown table by event. It has each situation's first try, because a second is taken only after a bad one."""
    rows = [
        "Each pair is the longest write gap of the whole cluster, and the longest through a single member.\n",
        "| event | situations | failed | Kelson, median | maximum | etcd, median | maximum | leases lost by Kelson, etcd |",
        "|---|--:|--:|--:|--:|--:|--:|--:|",
    ]
    for kind in sorted({verdict.situation.event.kind for verdict in verdicts}, key=str.lower):
        group = [verdict for verdict in verdicts if verdict.situation.event.kind == kind]
        servers = [[verdict.tries[0][server] for verdict in group if verdict.tries] for server in (0, 1)]
        failed = sum(bool(verdict.failures) for verdict in group)
        lost = ", ".join(str(sum(not outcome.has_kept_lease for outcome in outcomes)) for outcomes in servers)
        rows.append(f"| {kind} | {len(group)} | {failed} | {' | '.join(map(_gaps, servers))} | {lost} |")
    return "\n".join(rows)


def coverage(situations: list[Situation]) -> str:
    """Returns how many of the situations have each event and each feature of an environment."""
    events = Counter(situation.event.kind for situation in situations)
    features = Counter(name for situation in situations for name in situation.environment.features())
    return "\n".join(f"{count:3} {name}" for counts in (events, features) for name, count in counts.most_common())
