"""The outage suite: Kelson and etcd meet the same situations, and Kelson must be about as available as etcd.

A seed selects an environment and an event. The environment has 3 or 5 members, round trips of up to 300 ms, up to 3% packet loss, and
fsyncs of up to 2 s. The event is a fault such as a kill, a pause, a cut link or a lost quorum, and some seeds repeat it. Seeds from 1000
on mix repeated faults at random. A seed does not fix election timers, or which packets are lost.

Each run has its own network, mount and PID namespaces. Peers' packets pass through TUN devices, where they are delayed and dropped, and
a seccomp filter delays fsyncs. The same member leads at the start for both servers, and the event hits the same members. The client sends
a put through each member every 200 ms without waiting for earlier ones, and renews a lease with a TTL of 5 s every second. Write gaps are
measured through the members that the event does not hit.

Kelson fails a situation if its longest write gap exceeds 1.5 times etcd's plus 1 s in two tries, if it loses a lease that
etcd keeps or an acknowledged write, if a member exits unasked or does not recover, if one logs that an intact peer has lost
data, or if `kelson doctor` misses a member with a lasting fault or blames another. Gaps are compared and printed in pairs:
that of the whole cluster, and the longest through a single member.

Under repeated faults, Kelson also fails if its gaps above 1 s add up to more than 1.25 times etcd's plus 3 s, if an abandoned lease
outlives etcd's by more than two TTLs, or if the term rises after the faults have ended.
"""

import subprocess
from pathlib import Path

from e2e.lab.processes import RunError
from e2e.lab.sandbox import Sandboxes
from e2e.outages import repeats, situations, trial
from e2e.outages.outcomes import Outcome, Results, failures, is_too_slow, limit_seconds
from e2e.outages.report import Verdict

TRIES = 2
# A longer gap of etcd sets no limit for Kelson.
PATIENCE_SECONDS = 25
# How far past its limit a gap of Kelson is followed.
OVERTIME_SECONDS = 10


def draw(seed: int) -> situations.Situation:
    return repeats.draw(seed) or situations.draw(seed)


class Suite:
    def __init__(self, binaries: dict[str, Path], results: Results, sandboxes: Sandboxes, logs: Path) -> None:
        self._binaries, self._results, self._sandboxes, self._logs = binaries, results, sandboxes, logs
        self._versions = {
            server: subprocess.check_output([binary, "--version"], text=True).splitlines()[0]
            for server, binary in binaries.items()
        }

    def judge(self, seed: int) -> Verdict:
        verdict = Verdict(seed, draw(seed))
        try:
            for attempt in range(1, TRIES + 1):
                etcd = self._results.find_etcd(self._versions["etcd"], verdict.situation, attempt)
                etcd = etcd or self._run("etcd", verdict, attempt, PATIENCE_SECONDS)
                patience = limit_seconds(etcd.member_gap_seconds) + OVERTIME_SECONDS
                kelson = self._run("kelson", verdict, attempt, patience if etcd.has_resumed else PATIENCE_SECONDS)
                verdict.tries.append((kelson, etcd))
                verdict.failures = failures(kelson, etcd)
                if verdict.failures or not is_too_slow(kelson, etcd):
                    break
            else:
                verdict.failures.append("a gap, the sum of the gaps or the abandoned lease is too long in both tries")
        except RunError as error:
            verdict.failures.append(str(error))
        return verdict

    def _run(self, server: str, verdict: Verdict, attempt: int, patience_seconds: float) -> Outcome:
        """Repeats, once, a run that ends without an outcome or in which etcd violates a rule and so is no oracle."""
        plan = trial.Trial(self._binaries[server], verdict.situation, patience_seconds, has_doctor=server == "kelson")
        for suffix in ("", "-again"):
            directory = self._logs / f"{server}-{attempt}{suffix}"
            try:
                outcome = self._sandboxes.call(trial.run, plan, directory)
                if server == "etcd" and outcome.violations:
                    raise RunError("; ".join(outcome.violations))
            except RunError as error:
                verdict.notes.append(f"a run of {server} was void: {error}")
                continue
            self._results.add(verdict.seed, server, self._versions[server], verdict.situation, attempt, outcome)
            return outcome
        raise RunError(f"two runs of {server} were void")
