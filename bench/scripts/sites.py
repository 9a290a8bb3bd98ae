#!/usr/bin/env python3
"""Kills and restarts the leader ten times, with the third of three members 80 ms away, and compares Kelson with etcd.

It prints the median latency of the puts through the two near members, and the share of the time in which a near member led.
It needs root, ip, unshare and openssl.
"""

import argparse
import signal
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

# The lab is in the package e2e, at the root of the repository.
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.environment import Environment
from e2e.lab.faults.load import PREFIX, Writer, put
from e2e.lab.sandbox import Sandboxes

KILLS = 10
DOWN_SECONDS, UP_SECONDS = 3, 25
SAMPLE_SECONDS = 0.25
NEAR = (0, 1)


def measure(binary: Path) -> str:
    cluster = Cluster(binary, Environment(has_sites=True))
    cluster.prepare()
    writers = [Writer(f"{PREFIX}m{number}/", partial(put, cluster.members[number].endpoint)) for number in NEAR]
    leaders: list[int | None] = []

    def observe(seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            leaders.append(cluster.leader())
            time.sleep(SAMPLE_SECONDS)

    for _ in range(KILLS):
        while (leader := cluster.leader()) is None:
            observe(SAMPLE_SECONDS)
        cluster.members[leader].stop(signal.SIGKILL)
        observe(DOWN_SECONDS)
        cluster.members[leader].start()
        observe(UP_SECONDS)
    latencies = [write.acknowledged - write.sent for writer in writers for write in writer.writes]
    near = sum(leader in NEAR for leader in leaders) / len(leaders)
    return f"median put {statistics.median(latencies) * 1000:.1f} ms of {len(latencies)}; a near member led {near:.1%} of the time"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kelson", type=Path)
    parser.add_argument("etcd", type=Path)
    options = parser.parse_args()
    binaries = {"Kelson": options.kelson.resolve(), "etcd": options.etcd.resolve()}
    with tempfile.TemporaryDirectory() as logs, ThreadPoolExecutor() as pool, Sandboxes() as sandboxes:
        results = {name: pool.submit(sandboxes.call, measure, binary, Path(logs, name)) for name, binary in binaries.items()}
        for name, result in results.items():
            print(f"{name}: {result.result()}")


if __name__ == "__main__":
    main()
