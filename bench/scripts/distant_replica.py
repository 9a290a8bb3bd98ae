#!/usr/bin/env python3
"""Measures what a replica 80 ms away costs three voters, and how fast it serves. It fails if the doctor complains about the replica.

Rounds with and without the replica alternate, and each figure is the median of its rounds. The voters share one host, so that only the
replica's packets pass through the router. Their data is in TMPDIR. The replica's is on a tmpfs, because it would not share their disk.
It needs root, ip and unshare.
"""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from functools import partial
from pathlib import Path

# The lab is in the package e2e, at the root of the repository.
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from e2e.lab.faults.network import Host
from e2e.lab.faults.router import Router
from e2e.lab.gateway import retry
from e2e.lab.members import Identity, Member
from e2e.lab.processes import RunError, command
from e2e.lab.sandbox import Sandboxes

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


def identity(number: int, host: Host) -> Identity:
    """The member's number selects its ports, so that several members can share a host."""
    port = 2379 + 10 * number
    return Identity(f"m{number}", f"http://{host.client_address}:{port}", f"http://{host.peer_address}:{port + 1}")


def leads(member: Member) -> bool:
    status = member.status()
    return bool(status["leader"] == status["header"]["member_id"])


def latencies(options: argparse.Namespace, server: Member, flags: list[str]) -> list[float]:
    """Runs one load, and returns its p50 and p99 in milliseconds."""
    words = [options.bench, "load", f"--endpoints={server.identity.client_address}", f"--seconds={options.seconds}", "--keys=100", *flags]
    output = subprocess.check_output(words, encoding="utf-8")
    if ", 0 errors" not in output:
        raise RunError(f"requests have failed: {output!r}")
    return [float(number) * MILLISECONDS[unit] for number, unit in re.findall(r"p(?:50|99) ([\d.]+)(\w+),", output)[:2]]


def check_doctor(binary: Path, replica: Member) -> None:
    words = [str(binary), "doctor", "-w", "json", f"--endpoints={replica.identity.client_address}"]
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
    cluster, joiner = [identity(number, near) for number in range(3)], identity(3, far)
    voters = [Member(options.kelson, voter, cluster, host=near) for voter in cluster]
    for voter in voters:
        voter.await_reads()
    rounds = defaultdict(list)

    def load_the_leader(condition: str) -> None:
        time.sleep(SETTLE_SECONDS)
        for name, flags in AT_THE_LEADER.items():
            rounds[f"{name}, {condition}"].append(latencies(options, next(filter(leads, voters)), flags))

    for _ in range(options.rounds):
        load_the_leader("without a replica")
        addition = {"peerURLs": [joiner.peer_url], "isLearner": True}
        added = retry(partial(voters[0].endpoint.call, "/v3/cluster/member/add", addition, 10), STARTUP_SECONDS)
        replica = Member(options.kelson, joiner, [*cluster, joiner], "--replica", directory=Path("far"), host=far)
        replica.await_reads()
        load_the_leader("with a replica")
        replica.await_reads()
        for name, flags in AT_THE_REPLICA.items():
            rounds[f"at the replica: {name}"].append(latencies(options, replica, ["--clients=1", *flags]))
        check_doctor(options.kelson, replica)
        voters[0].endpoint.call("/v3/cluster/member/remove", {"ID": added["member"]["ID"]}, 10)
        replica.await_exit(STARTUP_SECONDS)
        shutil.rmtree(replica.data)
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
