#!/usr/bin/env python3
"""Compares what the commands that administer a cluster print, and whether they succeed, between `kelson` and etcdctl.

    ETCD=<etcd binary> KELSON=<kelson binary> ETCDCTL=<etcdctl binary> admin.py [--verbose]

Each client runs the same table on a new cluster, once of etcd and once of Kelson. Only times, terms and random ids are masked.
`--verbose` prints every output.
"""

import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

TIMEOUT_SECONDS = 60
# Each line begins with a mark. `< TEXT` at its end is standard input, and `> NAME` gives the id that it prints a name.
#   +  It must succeed.
#   -  It must fail.
#   ~  It is repeated until it succeeds.
#   ?  It changes nothing, and runs in every format.
#   =  The same, but its output varies between clusters, so both clients run it on one cluster.
#   !  It is a method of `Run`.
# A word such as `{m2|name2}` is the first for etcdctl, and the second, which etcdctl does not take, for `kelson`.
# The table ends in the state in which it begins, and runs three times: as it is, with `-w json` and with `-w fields`.
TABLE = r"""
? member list
? member list --consistency=s --hex
- member list --consistency=x
? endpoint health
= endpoint status
? endpoint status --endpoints {down} --dial-timeout 1ms --command-timeout 100ms
- member add m2
- member add m2 --peer-urls nonsense
- member add m2 --peer-urls {peer1}
+ member add m2 --learner --peer-urls {peer2} > m2
= member list
- member promote {m2}
- move-leader {m2}
+ member update {m2} --peer-urls {peer2},http://127.0.0.1:1 --hex
+ member update {m2|peer2} --peer-urls {peer2}
- member update {m2}
! start_second_member
= endpoint status --cluster
~ member promote {m2|name2}
- member promote {m2}
! wait_for_second_member
= member list
= member list --hex
= endpoint health --endpoints {client2}/
= endpoint status --endpoints {client2} --endpoints {client1}
= endpoint hashkv --cluster
+ endpoint health --cluster
+ defrag --cluster
+ move-leader {m2|name2}
+ move-leader {m1} --endpoints {client2|client1}
+ move-leader {m2} --endpoints {client2},{client1}
+ move-leader {m1} --endpoints {client1},{client2}
- member remove {name2}
- move-leader 123
+ member remove {m2}
- member remove {m2}
- member remove 'no id'
+ member add 'a "name"' --learner --peer-urls http://127.0.0.1:2,http://127.0.0.1:1 --hex > m3
+ member remove {m3} --hex

+ lease grant 600 > first
+ lease grant 700 > second
- lease grant x
- lease grant 9000000001
? lease timetolive {first} --keys
+ put 'a <key>' 1 --lease {first}
? lease timetolive {first}
? lease timetolive {first} --keys
= lease list
+ lease keep-alive {first} --once
+ lease revoke {first}
+ lease revoke {second}
- lease revoke {first}
- lease revoke xyz
? lease timetolive {first}
? lease timetolive -- -1f
- lease keep-alive {first} --once
+ lease keep-alive {first}
? lease list

! write_history
= endpoint hashkv
= endpoint hashkv --rev {older}
? endpoint hashkv --rev 9999
+ compact {older}
- compact {older}
+ compaction {revision|latest} --physical
- compact 9999
- compact x
= endpoint hashkv
+ defrag
- defrag --endpoints {down} --dial-timeout 1ms --command-timeout 100ms

? alarm list
+ alarm disarm
! raise_alarm
? alarm list
? endpoint health
= endpoint status
+ alarm disarm
? alarm list

? auth status
? user list
- auth enable
+ user add root:r00t:with:colons
- user add root:again
- user add :nameless
+ user add app --interactive=false < s3cret
+ user add 'a<b>:é' --new-user-password x
+ user add cert --no-password
+ role add app
+ role add 'r&d'
- role add app
- role add ''
+ role grant-permission app readwrite /app/ --prefix
+ role grant-permission app READ a c
+ role grant-permission app write k
+ role grant-permission app read x --from-key
+ role grant-permission 'r&d' read '' --prefix
+ role grant-permission 'r&d' write ''
+ role grant-permission 'r&d' write {binary} --prefix
- role grant-permission app execute k
- role grant-permission app read a b --prefix
- role grant-permission app read a --prefix --from-key
- role grant-permission app read c a
- role grant-permission missing read k
+ user grant-role app app
+ user grant-role app 'r&d'
- user grant-role app missing
? role get app
? role get 'r&d'
? role get missing
? role list
? user get app
? user get cert
? user get missing
+ user get app --detail
? user list
+ auth enable
- user list
- user list --user app:s3cret
- user list --user root:wrong
? auth status {root}
? role get root {root}
+ user get root --detail {root}
+ endpoint health --cluster --user app:s3cret
+ user passwd app --interactive=false {root} < changed
- user get app --user app:s3cret
+ user get app --user app --password changed
+ user get 'a<b>:é' --user 'a<b>:é' --password x
- user passwd missing --interactive=false {root} < x
- user delete root {root}
- compact 1 --user app:changed
+ defrag {root}
+ move-leader {m1} {root}
+ auth disable {root}
+ role revoke-permission app /app/ --prefix
+ role revoke-permission app a c
+ role revoke-permission app k
+ role revoke-permission app x --from-key
+ role revoke-permission 'r&d' '' --prefix
+ role revoke-permission 'r&d' ''
- role revoke-permission app k
? role get app
+ user revoke-role app app
- user revoke-role app app
+ role delete app
+ role del 'r&d'
+ role delete root
- role delete app
+ user delete app
+ user del 'a<b>:é'
+ user delete cert
+ user delete root
- user delete root
"""
# It runs once, because etcd takes seconds to return from a downgrade.
END = """
? downgrade validate {version}
- downgrade validate 1.0
- downgrade enable nonsense
+ downgrade enable {version}
- downgrade enable {version}
= endpoint status
+ downgrade cancel
"""
FORMATS = ("", "-w json", "-w table", "-w fields", "-w fields --hex")
# The commands that etcdctl runs, and then refuses to print as fields. `kelson` refuses them before it changes anything.
WITHOUT_FIELDS = r"member (add|remove|update|promote)|move-leader|user list|user get(?!.*--detail)"
DURATION = r"(?:\d+m)?[\d.]+[nµm]?s"
MASKS = (
    (rf'(took =|took|"took":) ?"?{DURATION}', r"\1 TIME"),
    (rf'("Took" :) {DURATION}', r"\1 TIME"),
    (r'("raft_term":|"RaftTerm" : )\d+', r"\1TERM"),
    (r'(remaining\(|"ttl":)\d+', r"\1SECONDS"),
    (r'("TTL" : )\d+(?=\n"GrantedTTL")', r"\1SECONDS"),
    # Go's protobuf library writes one space or two, depending on a hash of the program.
    (r"(memberID:\d+) +", r"\1 "),
    # etcd lowers its version some time after a downgrade has been enabled.
    (r"(cancel success, cluster version 3\.)\d", r"\1X"),
)


def masked(line: str, text: str, ids: dict[str, int]) -> str:
    """Returns `text`, which `line` has printed, without what differs from run to run."""
    for name, number in ids.items():
        text = re.sub(f"{number}|{number:016x}|(?<=Member ){number:16x}|{number:x}", f"<{name}>", text)
    for pattern, replacement in MASKS:
        text = re.sub(pattern, replacement, text)
    # Members are listed by their random ids, and etcdctl checks their health concurrently.
    text = re.sub(r'(?<="members":\[\{).*(?=\}\])', lambda found: "},{".join(sorted(found[0].split("},{"))), text)
    text = re.sub(r'(?<=ETCD_INITIAL_CLUSTER=").*(?=")', lambda found: ",".join(sorted(found[0].split(","))), text)
    if re.search("(endpoint health|defrag) --cluster", line):
        text = "\n".join(sorted(re.split(r"\n|\[\{|\},\{|\}\]", text)))
    if line.startswith("-w table endpoint health"):
        # The width of a column follows that of its time.
        text = re.sub(r"([ ─])\1+", r"\1", re.sub(rf"(?<= ){DURATION}", "TIME", text))
    return text


class Run:
    """A new cluster of `server`, and what `client` has printed for each command."""

    def __init__(self, server: str, client: str, ports: list[int], stack: ExitStack) -> None:
        self.server, self.client, self.stack = server, client, stack
        self.scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        names = ("client1", "peer1", "client2", "peer2", "down")
        self.words = {name: f"http://127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}
        self.words |= {"root": "--user root:r00t:with:colons", "binary": "b\udcff", "version": "3.6" if server == ETCD else "0.3"}
        self.words |= {"name2": "m2", "latest": "latest"}
        self.variables = {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{ports[0]}", "ETCDCTL_COMMAND_TIMEOUT": "1m", "ETCDCTL_DIAL_TIMEOUT": "1m"}
        self.ids: dict[str, int] = {}
        # Each command, with whether it has succeeded and its output. For `=`, etcdctl's result on this cluster follows.
        self.printed: list[tuple[str, tuple[bool, str], tuple[bool, str] | None]] = []
        self.start(1, "new")
        self.words["m1"] = self.until(ETCDCTL, "member list")[1].split(",")[0]

    def start(self, number: int, state: str) -> None:
        client, peer = self.words[f"client{number}"], self.words[f"peer{number}"]
        cluster = ",".join(f"m{each}={self.words[f'peer{each}']}" for each in range(1, number + 1))
        flags = f"""--name m{number} --data-dir {tempfile.mkdtemp(dir=self.scratch)} --listen-client-urls {client} --advertise-client-urls {client}
            --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {cluster} --initial-cluster-state {state}
            --unsafe-no-fsync --strict-reconfig-check=false --bcrypt-cost 4 --election-timeout 2000"""
        self.last = self.stack.enter_context(subprocess.Popen([self.server, *flags.split()], env={}, stderr=subprocess.DEVNULL))
        self.stack.callback(self.last.kill)

    def start_second_member(self) -> None:
        if self.last.args[2] == "m2":
            self.last.kill()
            self.last.wait()
        self.start(2, "existing")
        self.until(ETCDCTL, "member list", "started, m2")
        self.until(ETCDCTL, f"endpoint status --endpoints {self.words['client2']}")

    def wait_for_second_member(self) -> None:
        self.until(ETCDCTL, f"get key --endpoints {self.words['client2']}")

    def write_history(self) -> None:
        for name in ("older", "revision"):
            self.words[name] = json.loads(self.call(ETCDCTL, f"put key {name} -w json")[1])["header"]["revision"]

    def raise_alarm(self) -> None:
        body = json.dumps({"action": "ACTIVATE", "memberID": int(self.words["m1"], 16), "alarm": "NOSPACE"})
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.open(f"{self.words['client1']}/v3/maintenance/alarm", body.encode(), TIMEOUT_SECONDS).close()

    def call(self, client: str, line: str, text: str = "") -> tuple[bool, str]:
        # etcdctl refuses a flag whose variable is set.
        variables = {name: value for name, value in self.variables.items() if name[8:].lower().replace("_", "-") + " " not in line}
        command = [client, *shlex.split(line)]
        ended = subprocess.run(command, input=f"{text}\n".encode(), env=variables, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        self.stderr = ended.stderr
        return ended.returncode == 0, ended.stdout.decode(errors="surrogateescape")

    def until(self, client: str, line: str, text: str = "") -> tuple[bool, str]:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not ((result := self.call(client, line))[0] and text in result[1]):
            assert time.monotonic() < deadline, f"{line} keeps failing on {self.server}: {self.stderr}"
            time.sleep(0.1)
        return result

    def beside_etcdctl(self, line: str) -> list[tuple[bool, str]]:
        """Returns the results of the client and of etcdctl, from a moment in which the cluster's sizes and indexes did not change."""
        deadline, before = time.monotonic() + TIMEOUT_SECONDS, None
        while True:
            results = [self.call(client, line) for client in (self.client, ETCDCTL)]
            ours, after = ((has_succeeded, masked(line, output, {})) for has_succeeded, output in results)
            if after in (ours, before) or time.monotonic() > deadline:
                return [ours, after]
            before = after

    def command(self, mark: str, template: str, flags: str) -> None:
        template, _, name = template.partition(" > ")
        template, _, text = template.partition(" < ")
        label = " ".join(part for part in (flags, template) if part)
        line = re.sub(r"(\w+)\|(\w+)", r"\1" if self.client == ETCDCTL else r"\2", label).format(**self.words)
        if mark == "=":
            if self.client != ETCDCTL:
                self.printed.append((label, *self.beside_etcdctl(line)))
            return
        has_succeeded, output = self.until(self.client, line) if mark == "~" else self.call(self.client, line, text)
        assert mark == "?" or has_succeeded == (mark != "-"), f"{self.client} {line} on {self.server}: {output} {self.stderr}"
        if name:
            found = re.search(r'(?:^Member +|^lease |"ID":")(\w+)|"ID" ?: ?(\d+)', output)
            self.ids[name] = int(found[1], 16) if found[1] else int(found[2])
            self.words[name] = f"{self.ids[name]:x}"
        self.printed.append((label, (has_succeeded, masked(line, output, self.ids)), None))

    def table(self, lines: str, flags: str) -> None:
        for mark, template in (line.split(" ", 1) for line in lines.splitlines() if line):
            if mark == "!":
                getattr(self, template)()
            elif mark not in "?=":
                lacks_format = flags == "-w fields" and re.match(WITHOUT_FIELDS, template)
                self.command(mark, template, "-w simple" if lacks_format else flags)
            elif not flags:
                for each in FORMATS:
                    self.command(mark, template, each)


def run(server: str, client: str, ports: list[int]) -> list[tuple[str, tuple[bool, str], tuple[bool, str] | None]]:
    with ExitStack() as stack:
        session = Run(server, client, ports, stack)
        for lines, flags in ((TABLE, ""), (TABLE, "-w json"), (TABLE, "-w fields"), (END, "")):
            session.table(lines, flags)
        return session.printed


def compare(server: str, ports: list[int]) -> list[bool]:
    """Prints the differences on `server`. Returns for each command whether it differs."""
    expected, differs = (result for _, result, _ in run(server, ETCDCTL, ports)), []
    for label, ours, beside in run(server, KELSON, ports):
        theirs = beside or next(expected)
        differs.append(theirs != ours)
        if theirs != ours:
            print(f"DIFF {label!a} on {server}\n  etcdctl: {theirs!r:.1500}\n  kelson:  {ours!r:.1500}")
        elif "--verbose" in sys.argv:
            print(f"same {label!a} on {server}: {ours!r}")
    return differs


def free_ports(count: int) -> list[int]:
    """Returns ports below those that the kernel gives to connections, which could take one before its member starts."""
    ports, port = [], 10000 + os.getpid() % 1000 * 10
    while len(ports) < count:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.append(port)
        port += 1
    return ports


def main() -> int:
    ports = free_ports(10)
    with ThreadPoolExecutor() as pool:
        differs = [each for of_server in pool.map(compare, (ETCD, KELSON), (ports[:5], ports[5:])) for each in of_server]
    count, differences = len(differs), sum(differs)
    print(f"{count} commands, {differences} differ")
    return 1 if differences else 0


if __name__ == "__main__":
    if not {"ETCD", "KELSON", "ETCDCTL"} <= set(os.environ):
        sys.exit(__doc__)
    ETCD, KELSON, ETCDCTL = (str(Path(os.environ[name]).resolve()) for name in ("ETCD", "KELSON", "ETCDCTL"))
    sys.exit(main())
