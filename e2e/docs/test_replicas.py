"""Runs the procedures for read replicas in docs/sites.md as they are written, and checks what each promises.

The voters a, b and c and the replica r each have a host. A block that starts a member runs as a transient service of the member's name.
"""

import ast
import json
import re
from pathlib import Path

import pytest

from e2e.lab.hosts import require_on_hosts
from e2e.lab.tools import ROOT, kelson
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.release

PAGE = (ROOT / "docs/sites.md").read_text().split("\n## Read replicas\n")[1]
# Each block by its heading and its number below that heading, as in `Go back 2`.
BLOCKS = {
    f"{section.splitlines()[0]} {number}": script
    for section in PAGE.split("\n### ")[1:]
    for number, script in enumerate(re.findall(r"```sh\n#[^\n]*\n(.*?)```", section, re.DOTALL), 1)
}
ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3", "r": "10.0.0.4"}
ENDPOINTS = {name: f"http://{address}:2379" for name, address in ADDRESSES.items()} | {"drill": "http://127.0.0.1:12379"}
VOTERS = ["a", "b", "c"]


class Regions:
    """The members' hosts, and the keys that the cluster must hold."""

    def __init__(self, lab):
        self.hosts = dict(zip(ADDRESSES, lab.add_hosts(ADDRESSES), strict=True))
        for name, host in self.hosts.items():
            (host.root / "usr/local/bin/kelson").symlink_to(lab.share(kelson()))
            variables = f"A={ADDRESSES['a']} R={ADDRESSES['r']} NAME={name} ADDRESS={host.address}"
            host.run(f"export {variables}; systemctl set-environment {variables}")
        self.hosts["drill"] = self.hosts["r"]
        self.written = set()

    def attempt(self, script, name="r"):
        return self.hosts[name].attempt(script)

    def run(self, script, name="r"):
        """Runs `script`, which must succeed, and returns its output. As the page says, it is repeated while the cluster is unhealthy."""

        def final_result():
            status, output = self.attempt(script, name)
            return "unhealthy cluster" not in output and (status, output)

        status, output = eventually("a healthy cluster", final_result)
        assert status == 0, output
        return output

    def kelson(self, name, arguments):
        return self.run(f"kelson --command-timeout 30s --endpoints {ENDPOINTS[name]} {arguments}", name)

    def keys(self, name):
        return set(self.kelson(name, "get '' --prefix --keys-only").split())

    def is_learner_by_name(self, name):
        members = json.loads(self.kelson(name, "member list -w json"))["members"]
        return {member["name"]: member.get("isLearner", False) for member in members}

    def spawn(self, name, script):
        self.hosts[name].write(f"/root/{name}.sh", f"exec {script}")
        self.hosts[name].run(f"systemd-run --quiet --collect --same-dir --unit {name} sh -eu {name}.sh")

    def wait_until_ready(self, name):
        eventually(f"{name} to be ready", lambda: self.attempt(f"curl -sf -m 10 {ENDPOINTS[name]}/readyz", name)[0] == 0)

    def start(self, name, script):
        self.spawn(name, script)
        self.wait_until_ready(name)

    def start_voters(self):
        cluster = ",".join(f"{name}=http://{ADDRESSES[name]}:2380" for name in VOTERS)
        for name in VOTERS:
            self.spawn(name, f"{BLOCKS['Go back 2'].strip()} --initial-cluster-state new --initial-cluster {cluster}")
        for name in VOTERS:
            self.wait_until_ready(name)

    def signal_voters(self, signal):
        for name in VOTERS:
            self.hosts[name].run(f"systemctl kill --kill-who=main --signal={signal} {name}")

    def wait_for_exit(self, name):
        eventually(f"{name} to exit", lambda: self.hosts[name].unit_property("LoadState", name) == "not-found")

    def stop(self, name):
        self.hosts[name].run(f"systemctl kill --kill-who=main {name}")
        self.wait_for_exit(name)

    def put(self, name, key):
        self.kelson(name, f"put {key} value")
        self.written.add(key)

    def add_a_replica(self):
        self.run(BLOCKS["Add a replica 1"])
        self.start("r", BLOCKS["Add a replica 2"])

    def check(self):
        """Writes a key through the replica. Checks that all members serve exactly what was written, and that the doctor prints what the page quotes."""
        self.put("r", f"key-{len(self.written)}")
        assert self.is_learner_by_name("a") == {"a": False, "b": False, "c": False, "r": True}
        for name in ADDRESSES:
            assert self.keys(name) == self.written, name
        ending = re.search(r"```text\n(Roles: .*?)\d+\.\n```", PAGE, re.DOTALL)[1]
        eventually(ending, lambda: re.search(rf"{re.escape(ending)}\d+\.\n\Z", self.attempt(BLOCKS["Add a replica 3"])[1]))
        self.kelson("a", "endpoint health --cluster")


@pytest.fixture
def voters(lab):
    """A cluster that has no replica yet."""
    require_on_hosts("curl")
    regions = Regions(lab)
    regions.start_voters()
    return regions


@pytest.fixture
def regions(voters):
    voters.add_a_replica()
    voters.check()
    return voters


def test_every_replica_block_has_a_procedure():
    """A new command block in the page needs a test in this file that names it."""
    strings = {node.value for node in ast.walk(ast.parse(Path(__file__).read_text())) if isinstance(node, ast.Constant)}
    assert not set(BLOCKS) - strings


def test_forget_the_learner_flag(voters):
    voters.run(BLOCKS["Add a replica 1"].replace(" --learner", ""))
    status, refusal = voters.attempt(BLOCKS["Add a replica 2"])
    assert status == 1, refusal
    for arguments in re.findall(r"`kelson (.*?)`", refusal)[:2]:
        voters.kelson("a", arguments)
    voters.start("r", BLOCKS["Add a replica 2"])
    voters.check()


def test_practice_the_failover(regions):
    regions.run(BLOCKS["Practice the failover 1"])
    regions.start("drill", BLOCKS["Practice the failover 2"])
    assert (regions.keys("drill"), regions.is_learner_by_name("drill")) == (regions.written, {"drill": False})
    regions.kelson("drill", "put only-in-the-drill value")
    regions.check()
    regions.stop("drill")
    regions.run(BLOCKS["Practice the failover 3"])
    regions.check()


def test_force_beside_a_quorum(regions):
    regions.stop("r")
    assert "the cluster is running with a quorum" in regions.attempt(BLOCKS["Fail over 1"])[1]
    regions.start("r", BLOCKS["Add a replica 2"])
    regions.check()


def test_force_by_mistake(regions):
    regions.stop("r")
    # To the replica, frozen voters look like a link that is cut.
    regions.signal_voters("STOP")
    regions.start("r", BLOCKS["Fail over 1"])
    regions.kelson("r", "put only-on-the-forced-replica value")
    regions.signal_voters("CONT")
    for name in VOTERS:
        regions.wait_for_exit(name)
    regions.stop("r")
    for name in VOTERS:
        regions.run(BLOCKS["A replica was forced by mistake 1"], name)
    regions.start_voters()
    assert "cannot start with --replica" in regions.attempt(BLOCKS["Add a replica 2"])[1]
    regions.run(BLOCKS["Go back 3"] + BLOCKS["Go back 4"])
    regions.add_a_replica()
    regions.check()


def test_fail_over_and_go_back(regions):
    regions.stop("r")
    regions.kelson("a", "put never-replicated value")
    regions.signal_voters("KILL")
    assert "--replica has no effect" not in regions.hosts["r"].journal("r")
    regions.start("r", BLOCKS["Fail over 1"])
    regions.stop("r")
    assert "remove --replica" in regions.attempt(BLOCKS["Fail over 1"].replace("--force-new-cluster", "--replica"))[1]
    regions.start("r", BLOCKS["Fail over 1"].replace(" --force-new-cluster", ""))
    regions.put("r", "alone")
    assert (regions.keys("r"), regions.is_learner_by_name("r")) == (regions.written, {"r": False})

    # One host has lost its disk, and the others still have their old data.
    regions.run("rm -r b.etcd", "b")
    for name in VOTERS:
        regions.run(BLOCKS["Go back 1"], name)
        regions.start(name, BLOCKS["Go back 2"])
    regions.run(BLOCKS["Go back 3"])
    regions.wait_for_exit("r")
    regions.run(BLOCKS["Go back 4"])
    regions.add_a_replica()
    regions.check()
