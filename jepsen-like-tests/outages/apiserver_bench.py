#!/usr/bin/env python3
"""Measures two stores alternately under a real kube-apiserver, and prints Markdown tables.

Each run starts three members with kubeadm's flags and mutual TLS. The first pair of runs also goes through four events: the
leader is killed, each member restarts, each member is defragmented, and a follower is cut off. It needs root, ip, unshare,
openssl and a quiet machine. A pair takes about 4 minutes on two cores, and so do the events.
"""

import argparse
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path

from apiserver import TARGET
from apiserver_report import chart, events_table, figures_table
from apiserver_run import EVENTS, STEPS, Plan, Result, run
from sandbox import RunError, Sandboxes

BAR_CHARACTERS = 30
REDRAW_SECONDS = 0.5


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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = partial(parser.add_argument, type=Path, metavar="PATH")
    add("--a", default=TARGET / "release/kelson", help="the first store (default: target/release/kelson)")
    add("--b", default=TARGET / "peers/etcd", help="the second store (default: target/peers/etcd)")
    add("--kube-apiserver", default=TARGET / "tools/k8s/bin/kube-apiserver", help="default: in target/tools/k8s/bin")
    add("--dir", default=TARGET, help="gets a new directory for the data, the logs and the chart (default: target)")
    parser.add_argument("--pairs", type=int, default=3, metavar="N", help="runs of each store (default: 3)")
    parser.add_argument("--objects", type=int, default=20_000, metavar="N", help="objects to create and list (default: 20000)")
    parser.add_argument("--no-events", action="store_true", help="leave out the four events and the chart")
    arguments = parser.parse_args()
    *stores, apiserver = (path.resolve() for path in (arguments.a, arguments.b, arguments.kube_apiserver))
    for binary in (*stores, apiserver):
        if not shutil.which(binary):
            parser.error(f"{binary} is not an executable file")
    if arguments.pairs < 1 or arguments.objects < 100:
        parser.error("--pairs must be at least 1, and --objects at least 100")

    arguments.dir.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="apiserver-", dir=arguments.dir))
    plans = [
        Plan(store, apiserver, arguments.objects, has_events=pair == 0 and not arguments.no_events)
        for pair in range(arguments.pairs)
        for store in stores
    ]
    try:
        results = run_all(plans, directory)
    except RunError as error:
        print(f"FAILED: {error}\nlogs: {directory}")
        return 1
    except KeyboardInterrupt:
        return 130
    pairs = list(zip(results[::2], results[1::2], strict=True))
    print(figures_table(pairs))
    if not arguments.no_events:
        picture = directory / "apiserver.svg"
        picture.write_text(chart(pairs[0]))
        print(f"\n{events_table(pairs[0])}\n\nchart: {picture}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
