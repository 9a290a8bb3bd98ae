"""Takes one server through one situation, inside a sandbox, and measures the outcome."""

import signal
import time
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import assert_never

from e2e.lab.certificates import DAY_SECONDS
from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.load import (
    LEASE_KEY,
    PREFIX,
    AbandonedLease,
    Writer,
    hold_lease,
    longest_gap,
    put,
    put_large,
    read_keys,
    sum_of_gaps,
)
from e2e.lab.gateway import CallError, retry
from e2e.lab.processes import RunError
from e2e.lab.sandbox import background, log
from e2e.outages import doctor
from e2e.outages.outcomes import Outcome
from e2e.outages.situations import LEADER, Situation, Step

# The measurement lasts from this long before the first step until at least this long after the last.
BEFORE_SECONDS, AFTER_SECONDS = 3, 10
# Its least length if there is no event, because a slow disk alone takes a while to depose a leader.
UNEVENTFUL_SECONDS = 22
# The lifetime of certificates that are to expire. The cluster must be prepared within it.
SHORT_CERTIFICATE_SECONDS = 18
RECOVERY_SECONDS = 30
NOTABLE_LAG_SECONDS = 0.3
# A step whose wait has this length is a lasting fault, in which the doctor is run.
LASTING_SECONDS = 7
# Time after the last of repeated faults in which an election may still begin. Source: docs/reference/guarantees.md.
SETTLE_SECONDS = 5


@dataclass(frozen=True)
class Trial:
    binary: Path
    situation: Situation
    # The length at which a gap is no longer waited out.
    patience_seconds: float
    has_doctor: bool

    def misdiagnoses(self, cluster: Cluster, step: Step | None) -> list[str]:
        return doctor.misdiagnoses(self.binary, cluster, self.situation, step) if self.has_doctor else []


def perform(step: Step, cluster: Cluster) -> None:
    """Raises `CallError` if the server refuses the step."""
    members, router = [cluster.members[number] for number in step.members], cluster.router
    outgoing = {(sender, receiver) for sender in step.members for receiver in range(len(cluster.members))}
    match step.action:
        case "kill" | "terminate":
            for member in members:
                member.stop(signal.SIGKILL if step.action == "kill" else signal.SIGTERM)
        case "start":
            for member in members:
                member.start()
        case "pause" | "resume":
            for member in members:
                member.set_paused(step.action == "pause")
        case "move-leader":
            cluster.move_leader(step.members[0])
        case "isolate":
            router.cut = outgoing | {(receiver, sender) for sender, receiver in outgoing}
        case "split":
            crossing = {(sender, receiver) for sender, receiver in outgoing if receiver not in step.members}
            router.cut = crossing | {(receiver, sender) for sender, receiver in crossing}
        case "drop-sent":
            router.cut = outgoing
        case "drop-received":
            router.cut = {(receiver, sender) for sender, receiver in outgoing}
        case "cut-link":
            router.cut = {(sender, receiver) for sender, receiver in outgoing if receiver in step.members}
        case "wrong-mtu":
            router.wrong_mtu = set(step.members)
        case "narrow-link":
            router.narrow = dict.fromkeys(step.members, 0.0)
        case "write-large":
            background(partial(put_large, members[0].endpoint))
        case "restore-links":
            router.cut, router.wrong_mtu, router.narrow = set(), set(), {}
        case "stall-disk" | "restore-disk":
            for number in step.members:
                cluster.stallable_disks[number].delay_seconds = step.wait_seconds if step.action == "stall-disk" else 0
        case "block-dials":
            router.undialable = set(step.members)
        case "dns-fails":
            cluster.name_server.state = "failing"
        case "dns-times-out":
            cluster.name_server.state = "silent"
        case "await-expiry":
            assert cluster.environment.has_tls
            time.sleep(max(0, cluster.certificate_expiry - time.time()))
        case _:
            assert_never(step.action)


def play(trial: Trial, cluster: Cluster) -> tuple[list[str], list[str]]:
    """Performs the steps. Returns notes on what did not go as planned, and what the doctor got wrong."""
    steps, notes, misdiagnoses = trial.situation.event.steps, [], []
    if steps and (leader := cluster.leader()) != 0:
        notes.append(f"{'nobody' if leader is None else f'm{leader}'} led before the event")
    first = 0
    for number, planned in enumerate(steps):
        # Repeated faults are pairs of steps, and the second one ends the fault of the same members.
        if trial.situation.is_repeated and number % 2 == 0:
            first = cluster.leader() or 0
        members = (member if member >= 0 else (first + LEADER - member) % len(cluster.members) for member in planned.members)
        step = replace(planned, members=tuple(members))
        log(f"{step.action} {list(step.members)}")
        try:
            perform(step, cluster)
        except CallError as error:
            log(str(error))
            notes.append(f"{step.action} failed")
        end = time.monotonic() + step.wait_seconds
        if step.wait_seconds >= LASTING_SECONDS and not trial.situation.is_repeated:
            time.sleep(step.wait_seconds - doctor.TIMEOUT_SECONDS)
            misdiagnoses += trial.misdiagnoses(cluster, step)
        time.sleep(max(0, end - time.monotonic()))
    return notes, misdiagnoses


def instability(cluster: Cluster, last_step: Step) -> list[str]:
    """Observes a cluster whose faults have ended. Its term must not rise, except for one move to a preferred member."""
    time.sleep(max(0, SETTLE_SECONDS - last_step.wait_seconds))
    before, former = cluster.leadership()
    time.sleep(AFTER_SECONDS)
    after, leader = cluster.leadership()
    if former is None or leader is None:
        return ["nobody led after all faults had ended"]
    # The members are numbered in the order of their priorities.
    is_preferred = cluster.environment.has_sites and leader < former
    return [f"the term went from {before} to {after} after all faults had ended"] if after > before + is_preferred else []


def await_writes(writers: list[Writer], start: float, sent_after: float, patience_seconds: float) -> bool:
    """Waits for one more write of each writer, which ends its current gap. Returns false if a gap outlasts the patience."""
    now = time.monotonic()
    while waiting := [writer for writer in writers if not writer.has_written(sent_after, now)]:
        latest = min(max([start, *(write.acknowledged for write in writer.writes)]) for writer in waiting)
        if time.monotonic() - latest > patience_seconds:
            return False
        time.sleep(0.1)
    return True


def audit(cluster: Cluster, acknowledged: set[str]) -> tuple[bool, list[str]]:
    """Reads through every running member of a healed cluster. Returns whether the lease exists, and the violations."""
    has_kept_lease, violations = True, []
    deadline = time.monotonic() + RECOVERY_SECONDS
    for member in cluster.members:
        if not member.should_run:
            continue
        try:
            keys = retry(partial(read_keys, member.endpoint), deadline - time.monotonic())
        except CallError as error:
            log(f"{member.name}: {error}")
            violations.append(f"{member.name} serves no read {RECOVERY_SECONDS} s after all faults ended")
            continue
        has_kept_lease &= LEASE_KEY in keys
        if missing := acknowledged - keys:
            violations.append(f"{member.name} lacks {len(missing)} acknowledged writes, such as {min(missing)}")
    return has_kept_lease, violations


def run(trial: Trial) -> Outcome:
    """Raises an exception if the situation could not be brought about."""
    is_expiring = any(step.action == "await-expiry" for step in trial.situation.event.steps)
    lifetime_seconds = SHORT_CERTIFICATE_SECONDS if is_expiring else DAY_SECONDS
    may_stall = any(step.action == "stall-disk" for step in trial.situation.event.steps)
    cluster = Cluster(trial.binary, trial.situation.environment, lifetime_seconds, may_stall=may_stall)
    try:
        return measure(trial, cluster)
    except (CallError, RunError) as error:
        # A void run is repeated, which must not hide a crash.
        if violations := cluster.violations():
            return Outcome(0, 0, False, True, violations, [f"nothing was measured: {error}"])
        raise


def measure(trial: Trial, cluster: Cluster) -> Outcome:
    situation, steps = trial.situation, trial.situation.event.steps
    cluster.prepare()
    if time.time() > cluster.certificate_expiry:
        raise RunError("the certificates expired before the cluster was prepared")
    hold_lease([cluster.members[number].endpoint for number in situation.observers])
    writers = {
        number: Writer(f"{PREFIX}m{number}/", partial(put, cluster.members[number].endpoint))
        for number in situation.environment.running
    }
    observers = [writers[number] for number in situation.observers]
    # The first write's latency is no gap.
    if not await_writes(observers, time.monotonic(), 0, RECOVERY_SECONDS):
        raise RunError("no write succeeded before the measurement")

    abandoned = AbandonedLease([member.endpoint for member in cluster.members]) if situation.is_repeated else None
    log(f"measuring: {situation}")
    start, cluster.router.lag_seconds = time.monotonic(), 0
    cluster.slow_down_disks()
    time.sleep(BEFORE_SECONDS)
    notes, misdiagnoses = play(trial, cluster)
    last_step = time.monotonic()
    unstable = []
    # The bound on the recovery is Kelson's own, so etcd is not held to it.
    if situation.is_repeated and cluster.is_kelson:
        unstable = instability(cluster, steps[-1])
    else:
        time.sleep(AFTER_SECONDS if steps else UNEVENTFUL_SECONDS - BEFORE_SECONDS)
    has_resumed = await_writes(observers, start, last_step, trial.patience_seconds)
    end = time.monotonic()

    gaps = {number: longest_gap([writer], start, end) for number, writer in writers.items()}
    for number, (length, beginning) in gaps.items():
        log(f"m{number}: longest gap {length:.2f} s, from {beginning - start:.2f} s into the measurement")
    if cluster.router.lag_seconds > NOTABLE_LAG_SECONDS:
        notes.append(f"the machine stalled for {cluster.router.lag_seconds:.1f} s")
    if not all(disk.delayed_calls for disk in cluster.disks):
        raise RunError("a member with a slow disk called no fsync")

    misdiagnoses += trial.misdiagnoses(cluster, None)
    for writer in writers.values():
        writer.stopped.set()
    cluster.heal()
    has_kept_lease, violations = audit(cluster, {write.key for writer in writers.values() for write in writer.writes})
    return Outcome(
        cluster_gap_seconds=round(longest_gap(observers, start, end)[0], 3),
        member_gap_seconds=round(max(gaps[number][0] for number in situation.observers), 3),
        has_resumed=has_resumed,
        has_kept_lease=has_kept_lease,
        violations=cluster.violations() + violations + misdiagnoses + unstable,
        notes=notes,
        gap_sum_seconds=round(sum_of_gaps(observers, start, end), 3) if situation.is_repeated else 0,
        abandoned_seconds=round(abandoned.lifetime_seconds(), 3) if abandoned else 0,
    )
