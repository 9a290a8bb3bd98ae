#!/usr/bin/env python3
"""The outage suite: Kelson and etcd meet the same situations, and Kelson must be about as available as etcd.

Kelson fails a situation if its longest write gap exceeds 1.5 times etcd's plus 1 s in two tries, if it loses a lease that
etcd keeps or an acknowledged write, if a member exits unasked or does not recover, if one logs that an intact peer has lost
data, or if `kelson doctor` misses a member with a lasting fault or blames another. Gaps are compared and printed in pairs:
that of the whole cluster, and the longest through a single member.

Under repeated faults, Kelson also fails if its gaps above 1 s add up to more than 1.25 times etcd's plus 3 s, if an abandoned lease
outlives etcd's by more than two TTLs, or if the term rises after the faults have ended.

It needs root, ip, unshare and openssl. The logs of failed situations are kept.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import repeats
import report
import situations
import trial
from outcomes import Outcome, Results, failures, is_too_slow, limit_seconds
from report import Verdict
from sandbox import RunError, Sandboxes

TARGET = Path(__file__).resolve().parents[2] / "target"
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
            directory = self._logs / f"seed-{verdict.seed}" / f"{server}-{attempt}{suffix}"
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


def seeds(text: str) -> list[int]:
    """Parses a list such as `1..9,14`."""
    chosen: list[int] = []
    for part in text.split(","):
        first, dots, last = part.partition("..")
        span = range(positive(first), positive(last if dots else first) + 1)
        if not span:
            raise ValueError(part)
        chosen += span
    return list(dict.fromkeys(chosen))


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--seeds", type=seeds, default=f"1..{repeats.SEEDS[-1]}", metavar="A..B,C", help="both ends count (default: %(default)s)")
    add("--jobs", type=positive, default=5, metavar="N", help="situations at a time (default: 5)")
    add("--kelson", type=Path, default=TARGET / "release/kelson", metavar="PATH", help="default: target/release/kelson")
    add("--etcd", type=Path, default=TARGET / "peers/etcd", metavar="PATH", help="default: target/peers/etcd")
    add("--results", type=Path, metavar="FILE", help="append every outcome to FILE, and reuse those of etcd that it has")
    add("--keep", action="store_true", help="also keep the logs of situations that pass")
    add("--list", action="store_true", help="print the situations and what they cover, and run nothing")
    arguments = parser.parse_args()
    for binary in (arguments.kelson, arguments.etcd):
        if not arguments.list and not shutil.which(binary.resolve()):
            parser.error(f"{binary} is not an executable file")
    if arguments.results and not arguments.results.parent.is_dir():
        parser.error(f"{arguments.results.parent} is not a directory")
    return arguments


def run(arguments: argparse.Namespace, logs: Path) -> list[Verdict]:
    """Prints each verdict as it is reached, and removes the logs that are not to be kept."""
    binaries = {"kelson": arguments.kelson.resolve(), "etcd": arguments.etcd.resolve()}
    verdicts = []
    try:
        # The sandboxes end first, so that the pool has nothing to wait for after Ctrl-C.
        with ThreadPoolExecutor(arguments.jobs) as pool, Sandboxes() as sandboxes:
            suite = Suite(binaries, Results(arguments.results), sandboxes, logs)
            for future in as_completed([pool.submit(suite.judge, seed) for seed in arguments.seeds]):
                verdicts.append(future.result())
                print(report.line(verdicts[-1]), flush=True)
    finally:
        failed = {f"seed-{verdict.seed}" for verdict in verdicts if verdict.failures}
        for directory in logs.iterdir():
            if not arguments.keep and directory.name not in failed:
                shutil.rmtree(directory)
        if any(logs.iterdir()):
            print(f"logs: {logs}")
        else:
            logs.rmdir()
    return verdicts


def main() -> int:
    arguments = parse_arguments()
    if arguments.list:
        for seed in arguments.seeds:
            print(f"{seed:3} {draw(seed)}")
        print(f"\n{report.coverage([draw(seed) for seed in arguments.seeds])}")
        return 0
    try:
        verdicts = run(arguments, Path(tempfile.mkdtemp(prefix="kelson-outages-")))
    except KeyboardInterrupt:
        return 130
    failed = sum(bool(verdict.failures) for verdict in verdicts)
    print(f"\n{report.table(verdicts)}\n\n{len(verdicts) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
