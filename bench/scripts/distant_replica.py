#!/usr/bin/env python3
"""Measures what a replica 80 ms away costs three voters, and how fast it serves. It fails if the doctor complains about the replica.

Rounds with and without the replica alternate, and each figure is the median of its rounds. The voters share one host, so that only the
replica's packets pass through the router. Their data is in TMPDIR. The replica's is on a tmpfs, because it would not share their disk.
It needs what suite.py needs.
"""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

from gateway import Endpoint, retry
from hosts import Host
from router import Router
from sandbox import RunError, Sandboxes, command

ROUND_TRIP_SECONDS = 0.08
STARTUP_SECONDS = 60
# Time for TCP and the members to measure the link, and for the work of a join or a removal to end.
SETTLE_SECONDS = 3
MILLISECONDS = {"ns": 1e-6, "µs": 1e-3, "ms": 1.0, "s": 1e3}
# The flags of `kelson-bench load`, by the name of the figure.
AT_THE_LEADER = {"put, 1 client": ["--clients=1"], "put, 1,000/s": ["--clients=64", "--rate=1000"]}
AT_THE_REPLICA = {"serializable read": ["--work=get-serializable"], "linearizable read": ["--work=get"], "put": ["--work=put"]}
# The doctor's findings that this setup has without a replica too.
EXPECTED_CHECKS = {"open_port", "backup_age", "compaction", "disk_latency"}


class Server:
    """One member. Its number selects its ports, so that several can share a host."""

    def __init__(self, number: int, host: Host) -> None:
        self.name, self.host, port = f"m{number}", host, 2379 + 10 * number
        self.address, self.peer_url = f"{host.client_address}:{port}", f"http://{host.peer_address}:{port + 1}"
        self.endpoint = Endpoint(partial(HTTPConnection, host.client_address, port))

    def start(self, binary: Path, members: list["Server"], *flags: str) -> None:
        words = [str(binary), f"--name={self.name}", "--initial-cluster=" + ",".join(f"{it.name}={it.peer_url}" for it in members), *flags]
        words += [f"--{kind}-client-urls=http://{self.address}" for kind in ("listen", "advertise")]
        words += [f"--{kind}-peer-urls={self.peer_url}" for kind in ("listen", "initial-advertise")]
        with Path(f"{self.name}.log").open("ab") as log:
            self.process = self.host.call(lambda: subprocess.Popen(words, stdout=log, stderr=log))

    def wait_until_current(self) -> None:
        retry(partial(self.endpoint.call, "/v3/kv/range", {"key": "AA=="}, 5), STARTUP_SECONDS)

    def leads(self) -> bool:
        status = self.endpoint.call("/v3/maintenance/status", {}, 5)
        return bool(status["leader"] == status["header"]["member_id"])


def latencies(options: argparse.Namespace, server: Server, flags: list[str]) -> list[float]:
    """Runs one load, and returns its p50 and p99 in milliseconds."""
    words = [options.bench, "load", f"--endpoints={server.address}", f"--seconds={options.seconds}", "--keys=100", *flags]
    output = subprocess.check_output(words, encoding="utf-8")
    if ", 0 errors" not in output:
        raise RunError(f"requests have failed: {output!r}")
    return [float(number) * MILLISECONDS[unit] for number, unit in re.findall(r"p(?:50|99) ([\d.]+)(\w+),", output)[:2]]


def check_doctor(binary: Path, replica: Server) -> None:
    words = [str(binary), "doctor", "-w", "json", f"--endpoints={replica.address}"]
    diagnosis = json.loads(subprocess.run(words, capture_output=True, check=False).stdout)
    findings = [finding["text"] for finding in diagnosis["findings"] if finding["check"] not in EXPECTED_CHECKS]
    if findings or [role["role"] for role in diagnosis["roles"]] != ["replica"]:
        raise RunError(f"the doctor reports {findings} and the roles {diagnosis['roles']}")


def measure(options: argparse.Namespace) -> dict[str, list[list[float]]]:
    """Returns the latencies of each round, by the name of the figure."""
    near, far = Host(0), Host(1)
    if options.idle_replica:
        # The router's thread and the replica inherit the policy from the host's thread.
        far.call(lambda: os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0)))
    far.call(lambda: Router([near, far])).round_trip_seconds = ROUND_TRIP_SECONDS
    Path("far").mkdir()
    command("mount", "-t", "tmpfs", "far", "far")
    voters, replica = [Server(number, near) for number in range(3)], Server(3, far)
    for voter in voters:
        voter.start(options.kelson, voters)
    for voter in voters:
        voter.wait_until_current()
    rounds = defaultdict(list)

    def load_the_leader(condition: str) -> None:
        time.sleep(SETTLE_SECONDS)
        for name, flags in AT_THE_LEADER.items():
            rounds[f"{name}, {condition}"].append(latencies(options, next(filter(Server.leads, voters)), flags))

    for _ in range(options.rounds):
        load_the_leader("without a replica")
        addition = {"peerURLs": [replica.peer_url], "isLearner": True}
        added = retry(partial(voters[0].endpoint.call, "/v3/cluster/member/add", addition, 10), STARTUP_SECONDS)
        replica.start(options.kelson, [*voters, replica], "--replica", "--data-dir=far/data")
        replica.wait_until_current()
        load_the_leader("with a replica")
        replica.wait_until_current()
        for name, flags in AT_THE_REPLICA.items():
            rounds[f"at the replica: {name}"].append(latencies(options, replica, ["--clients=1", *flags]))
        check_doctor(options.kelson, replica)
        voters[0].endpoint.call("/v3/cluster/member/remove", {"ID": added["member"]["ID"]}, 10)
        replica.process.wait(STARTUP_SECONDS)
        shutil.rmtree("far/data")
    return rounds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kelson", type=lambda path: Path(path).resolve())
    parser.add_argument("bench", type=lambda path: Path(path).resolve(), help="the binary kelson-bench")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=4, help="the length of each load")
    parser.add_argument("--idle-replica", action="store_true", help="give the replica and the router only the CPU time that the voters leave")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, Sandboxes() as sandboxes:
        rounds = sandboxes.call(measure, options, Path(scratch, "run"))
    medians = {}
    for name, results in sorted(rounds.items()):
        p50s, p99s = zip(*results, strict=True)
        medians[name] = statistics.median(p50s)
        print(f"{name}: p50 {medians[name]:.3f} ms ({min(p50s):.3f} to {max(p50s):.3f}), p99 {statistics.median(p99s):.3f} ms")
    for name in AT_THE_LEADER:
        print(f"{name}: the replica changes p50 by {medians[f'{name}, with a replica'] / medians[f'{name}, without a replica'] - 1:+.1%}")
    print("The doctor has no finding about the replica.")


if __name__ == "__main__":
    main()
