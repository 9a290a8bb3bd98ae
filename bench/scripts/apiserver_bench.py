#!/usr/bin/env python3
"""Measures two stores alternately under a real kube-apiserver, and prints Markdown tables.

Each run starts three members with kubeadm's flags and mutual TLS. It ends with four events: the leader is killed, each member
restarts, each member is defragmented, and a follower is cut off. The tables have the medians of the runs, and the chart shows
the first pair. It needs root, ip, unshare, openssl and a quiet machine. A pair takes about 7 minutes on two cores.

kube-apiserver has all three endpoints. The client waits 10 s for a response, and never retries. The timed list asks for a past
resource version, because kube-apiserver would serve any other list from its cache. Its time is the median of five.

With --simultaneous, both stores get only a fixed rate, at the same time. The ratio of their CPU time then does not depend on
the machine's varying speed. The default rate is lower in this mode, because the comparison needs idle cores.
"""

import argparse
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from functools import partial
from pathlib import Path

# The lab is in the package e2e, at the root of the repository.
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from apiserver_load import RATE
from apiserver_report import (
    chart,
    events_table,
    figures_table,
    simultaneous_line,
    waits_table,
)
from apiserver_run import EVENTS, STEPS, Plan, Result, run
from apiserver_simultaneous import Side, run_side

from e2e.lab.processes import RunError
from e2e.lab.sandbox import Sandboxes
from e2e.lab.tools import ROOT

TARGET = ROOT / "target"
BAR_CHARACTERS = 30
REDRAW_SECONDS = 0.5
# Two kube-apiservers at the full rate saturate two cores. The stores then batch their writes, and requests can time out.
SIMULTANEOUS_RATE = 20


class ProgressBar:
    """Shows the current step on standard error: in one line on a terminal, and otherwise in a line for each step."""

    def __init__(self, steps: int) -> None:
        self._steps, self._shown = steps, ""

    def show(self, done: int, label: str) -> None:
        filled = "#" * (BAR_CHARACTERS * done // self._steps)
        line = f"[{filled:<{BAR_CHARACTERS}}] {done}/{self._steps} {label}"
        if line != self._shown:
            self._shown = line
            print(f"\x1b[K{line}\r" if sys.stderr.isatty() else f"{line}\n", end="", file=sys.stderr, flush=True)

    def clear(self) -> None:
        if sys.stderr.isatty():
            print("\x1b[K", end="", file=sys.stderr, flush=True)


def run_all(plans: list[Plan], directory: Path) -> list[Result]:
    """Performs the runs in order. Their logs stay in `directory`, and their data is deleted."""
    steps = [STEPS + len(EVENTS) * plan.has_events for plan in plans]
    bar, results = ProgressBar(sum(steps)), []
    # Every request has a timeout, so a run needs no deadline. The sandboxes are killed before the pool waits for its thread.
    with ThreadPoolExecutor(1) as pool, Sandboxes(deadline_seconds=None) as sandboxes:
        for number, plan in enumerate(plans):
            home = directory / f"{number}-{plan.store.name}"
            running, log = pool.submit(sandboxes.call, run, plan, home), home / "run.log"
            while wait([running], REDRAW_SECONDS).not_done:
                if log.exists() and (begun := log.read_text().splitlines()[: steps[number]]):
                    bar.show(sum(steps[:number]) + len(begun) - 1, f"{plan.store.name}: {begun[-1].partition(' ')[2]}")
            bar.clear()
            results.append(running.result())
            shutil.rmtree(home / "data")
    return results


def compare_alternately(plans: list[Plan], directory: Path) -> None:
    """Takes the plans of the two stores in turn."""
    results = run_all(plans, directory)
    pairs = list(zip(results[::2], results[1::2], strict=True))
    print(figures_table(pairs))
    if plans[0].has_events:
        picture = directory / "apiserver.svg"
        picture.write_text(chart(pairs[0]))
        print(f"\n{events_table(pairs)}\n\n{waits_table(pairs)}\n\nchart: {picture}")


def compare_simultaneously(stores: list[Path], apiserver: Path, rounds: int, rate: int, directory: Path) -> None:
    homes = [directory / f"{number}-{store.name}" for number, store in enumerate(stores)]
    sides = [Side(store, apiserver, rounds, rate, homes[1 - number], is_second=number == 1) for number, store in enumerate(stores)]
    with ThreadPoolExecutor(len(sides)) as pool, Sandboxes(deadline_seconds=None) as sandboxes:
        running = [pool.submit(sandboxes.call, run_side, side, home) for side, home in zip(sides, homes, strict=True)]
        # The first failure is the cause. The other side would only report that it has waited in vain.
        for ended in as_completed(running):
            ended.result()
    for home in homes:
        shutil.rmtree(home / "data")
    print(simultaneous_line([store.name for store in stores], [ended.result() for ended in running]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = partial(parser.add_argument, type=Path, metavar="PATH")
    add("--a", default=TARGET / "release/kelson", help="the first store (default: target/release/kelson)")
    add("--b", default=TARGET / "peers/etcd", help="the second store (default: target/peers/etcd)")
    add("--kube-apiserver", default=TARGET / "tools/k8s/bin/kube-apiserver", help="default: in target/tools/k8s/bin")
    add("--dir", default=TARGET, help="gets a new directory for the data, the logs and the chart (default: target)")
    parser.add_argument("--pairs", type=int, default=3, metavar="N", help="runs of each store, or simultaneous rounds (default: 3)")
    parser.add_argument("--objects", type=int, default=20_000, metavar="N", help="objects to create and list (default: 20000)")
    parser.add_argument("--no-events", action="store_true", help="leave out the four events and the chart")
    parser.add_argument("--simultaneous", action="store_true", help="load both stores at once, and compare only their CPU time")
    parser.add_argument("--rate", type=int, metavar="N", help=f"with --simultaneous, of each verb per second (default: {SIMULTANEOUS_RATE})")
    arguments = parser.parse_args()
    *stores, apiserver = (path.resolve() for path in (arguments.a, arguments.b, arguments.kube_apiserver))
    for binary in (*stores, apiserver):
        if not shutil.which(binary):
            parser.error(f"{binary} is not an executable file")
    if arguments.pairs < 1 or arguments.objects < 100:
        parser.error("--pairs must be at least 1, and --objects at least 100")
    if arguments.rate is not None and not (arguments.simultaneous and 1 <= arguments.rate <= RATE):
        parser.error(f"--rate needs --simultaneous, and must be between 1 and {RATE}")

    arguments.dir.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="apiserver-", dir=arguments.dir)).resolve()
    try:
        if arguments.simultaneous:
            compare_simultaneously(stores, apiserver, arguments.pairs, arguments.rate or SIMULTANEOUS_RATE, directory)
        else:
            pair = [Plan(store, apiserver, arguments.objects, has_events=not arguments.no_events) for store in stores]
            compare_alternately(pair * arguments.pairs, directory)
    except RunError as error:
        print(f"FAILED: {error}\nlogs: {directory}")
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
