#!/usr/bin/env python3
"""Runs the procedures for read replicas in docs/sites.md as they are written, and checks what each promises.

    KELSON=<binary> replicas.py

The test needs root, ip and curl. It runs in network and process namespaces of its own, where each
machine is an address of loopback. After a failure it keeps its directory, with a log for each member.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from lab import ROOT, TIMEOUT_SECONDS, eventually, hide_etcdctl, shell

PAGE = (ROOT / "docs/sites.md").read_text().split("\n## Read replicas\n")[1]
# Each block by its heading and its number below that heading, as in `Go back 2`.
BLOCKS = {
    f"{section.splitlines()[0]} {number}": script
    for section in PAGE.split("\n### ")[1:]
    for number, script in enumerate(re.findall(r"```sh\n#[^\n]*\n(.*?)```", section, re.DOTALL), 1)
}
ADDRESSES = {"a": "127.0.1.1", "b": "127.0.1.2", "c": "127.0.1.3", "r": "127.0.2.1"}
ENDPOINTS = {name: f"http://{address}:2379" for name, address in ADDRESSES.items()} | {"drill": "http://127.0.0.1:12379"}
VOTERS = ["a", "b", "c"]


def variables(name):
    return os.environ | {"A": ADDRESSES["a"], "R": ADDRESSES["r"], "NAME": name, "ADDRESS": ADDRESSES.get(name, "")}


def attempt(script, name="r"):
    return subprocess.run(["sh", "-euc", script], env=variables(name), capture_output=True, text=True, check=False)


def run(script, name="r"):
    """Runs `script`, which must succeed, and returns its output. As the page says, it is repeated while the cluster is unhealthy."""
    results = []

    def is_final():
        results.append(attempt(script, name))
        return "unhealthy cluster" not in results[-1].stderr

    eventually("a healthy cluster", is_final)
    assert results[-1].returncode == 0, results[-1]
    return results[-1].stdout


def kelson(name, arguments):
    return run(f"kelson --command-timeout 30s --endpoints {ENDPOINTS[name]} {arguments}")


def keys(name):
    return set(kelson(name, "get '' --prefix --keys-only").split())


def is_learner_by_name(name):
    members = json.loads(kelson(name, "member list -w json"))["members"]
    return {member["name"]: member.get("isLearner", False) for member in members}


def wait_until_ready(name):
    eventually(f"{name} to be ready", lambda: attempt(f"curl -sf -m 10 {ENDPOINTS[name]}/readyz").returncode == 0)


class Regions:
    """The members' processes, the keys that the cluster must hold, and the blocks that have not run yet."""

    def __init__(self):
        self.processes, self.written, self.unused = {}, set(), set(BLOCKS)

    def block(self, title):
        self.unused.discard(title)
        return BLOCKS[title]

    def spawn(self, name, script):
        with Path(f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(["sh", "-euc", f"exec {script}"], env=variables(name), stdout=log, stderr=log)

    def start(self, name, script):
        self.spawn(name, script)
        wait_until_ready(name)

    def start_voters(self):
        cluster = ",".join(f"{name}=http://{ADDRESSES[name]}:2380" for name in VOTERS)
        for name in VOTERS:
            self.spawn(name, f"{BLOCKS['Go back 2'].strip()} --initial-cluster-state new --initial-cluster {cluster}")
        for name in VOTERS:
            wait_until_ready(name)

    def signal_voters(self, number):
        for name in VOTERS:
            self.processes[name].send_signal(number)

    def wait_for_exit(self, name):
        return self.processes.pop(name).wait(TIMEOUT_SECONDS)

    def stop(self, name):
        self.processes[name].terminate()
        self.wait_for_exit(name)

    def put(self, name, key):
        kelson(name, f"put {key} value")
        self.written.add(key)

    def check(self):
        """Checks that three voters and the replica serve exactly what was written, and that the doctor prints what the page quotes."""
        assert is_learner_by_name("a") == {"a": False, "b": False, "c": False, "r": True}
        for name in ADDRESSES:
            assert keys(name) == self.written, (name, keys(name), self.written)
        ending = re.search(r"```text\n(Roles: .*?)\d+\.\n```", PAGE, re.DOTALL)[1]
        eventually(ending, lambda: re.search(rf"{re.escape(ending)}\d+\.\n\Z", attempt(self.block("Add a replica 3")).stdout))
        run(f"kelson --command-timeout 30s --endpoints {ENDPOINTS['a']} endpoint health --cluster")


def add_a_replica(regions):
    run(regions.block("Add a replica 1"))
    regions.start("r", regions.block("Add a replica 2"))


def forget_the_learner_flag(regions):
    run(regions.block("Add a replica 1").replace(" --learner", ""))
    refusal = attempt(regions.block("Add a replica 2"))
    assert refusal.returncode == 1, refusal
    for arguments in re.findall(r"`kelson (.*?)`", refusal.stderr)[:2]:
        kelson("a", arguments)
    regions.start("r", regions.block("Add a replica 2"))


def practice_the_failover(regions):
    run(regions.block("Practice the failover 1"))
    regions.start("drill", regions.block("Practice the failover 2"))
    assert (keys("drill"), is_learner_by_name("drill")) == (regions.written, {"drill": False})
    kelson("drill", "put only-in-the-drill value")
    regions.check()
    regions.stop("drill")
    run(regions.block("Practice the failover 3"))


def force_beside_a_quorum(regions):
    regions.stop("r")
    assert "the cluster is running with a quorum" in attempt(regions.block("Fail over 1")).stderr
    regions.start("r", regions.block("Add a replica 2"))


def force_by_mistake(regions):
    regions.stop("r")
    # To the replica, frozen voters look like a link that is cut.
    regions.signal_voters(signal.SIGSTOP)
    regions.start("r", regions.block("Fail over 1"))
    kelson("r", "put only-on-the-forced-replica value")
    regions.signal_voters(signal.SIGCONT)
    for name in VOTERS:
        regions.wait_for_exit(name)
    regions.stop("r")
    regions.start_voters()
    assert "cannot start with --replica" in attempt(regions.block("Add a replica 2")).stderr
    run(regions.block("Go back 3") + regions.block("Go back 4"))
    add_a_replica(regions)


def fail_over_and_go_back(regions):
    regions.stop("r")
    kelson("a", "put never-replicated value")
    regions.signal_voters(signal.SIGKILL)
    assert "--replica has no effect" not in Path("r.log").read_text()
    regions.start("r", regions.block("Fail over 1"))
    regions.stop("r")
    assert "remove --replica" in attempt(regions.block("Fail over 1").replace("--force-new-cluster", "--replica")).stderr
    regions.start("r", regions.block("Fail over 1").replace(" --force-new-cluster", ""))
    regions.put("r", "alone")
    assert (keys("r"), is_learner_by_name("r")) == (regions.written, {"r": False})

    # One machine has lost its disk, and the others still have their old data.
    shutil.rmtree("b.etcd")
    for name in VOTERS:
        run(regions.block("Go back 1"), name)
        regions.start(name, regions.block("Go back 2"))
    run(regions.block("Go back 3"))
    regions.wait_for_exit("r")
    run(regions.block("Go back 4"))
    add_a_replica(regions)


def run_inside():
    """Runs the procedures in the current directory, as the first process of its namespaces."""
    shell("ip link set lo up")
    regions = Regions()
    regions.start_voters()
    for procedure in (forget_the_learner_flag, practice_the_failover, force_beside_a_quorum, force_by_mistake, fail_over_and_go_back):
        procedure(regions)
        regions.put("r", procedure.__name__)
        regions.check()
        print(f"{procedure.__name__}: ok")
    assert not regions.unused, f"no procedure runs these blocks: {sorted(regions.unused)}"
    print(f"ran all {len(BLOCKS)} command blocks of the procedures for replicas")


def main():
    if os.getpid() == 1:
        return run_inside()
    if "KELSON" not in os.environ or sys.argv[1:]:
        sys.exit(__doc__)
    scratch = Path(tempfile.mkdtemp(prefix="kelson-replicas-"))
    (scratch / "kelson").symlink_to(Path(os.environ["KELSON"]).resolve())
    hide_etcdctl(scratch)
    command = ["unshare", "-nmpf", "--mount-proc", "--kill-child", sys.executable, "-uB", Path(__file__).resolve()]
    if subprocess.run(command, cwd=scratch, env={"PATH": f"{scratch}:{os.environ['PATH']}"}, check=False).returncode:
        sys.exit(f"FAILED; the logs are in {scratch}")
    return shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
