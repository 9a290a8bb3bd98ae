"""Compares what the commands that administer a cluster print, and whether they succeed, between `kelson` and etcdctl.

Each client runs the same table on a new cluster, once of etcd and once of Kelson. Only times, terms and random ids are masked.
`pytest -s` shows every output.
"""

import json
import re
import shlex
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from e2e.lab.members import Identity, Member, loopback
from e2e.lab.tools import kelson, program
from e2e.lab.waiting import eventually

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
? downgrade validate 3.6
- downgrade validate 1.0
- downgrade enable nonsense
+ downgrade enable 3.6
- downgrade enable 3.6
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

    def __init__(self, server: Path, client: Path, identities: list[Identity], scratch: Path, stack: ExitStack) -> None:
        self.server, self.client, self.identities, self.scratch, self.stack = server, client, identities, scratch, stack
        self.etcdctl, self.members = program("etcdctl"), {}
        first, second, down = identities
        self.words = {"client1": first.client_url, "peer1": first.peer_url, "client2": second.client_url, "peer2": second.peer_url}
        self.words |= {"down": down.client_url, "root": "--user root:r00t:with:colons", "binary": "b\udcff"}
        self.words |= {"name2": "m2", "latest": "latest"}
        self.variables = {"ETCDCTL_ENDPOINTS": first.client_address, "ETCDCTL_COMMAND_TIMEOUT": "1m", "ETCDCTL_DIAL_TIMEOUT": "1m"}
        self.ids: dict[str, int] = {}
        # Each command, with whether it has succeeded and its output. For `=`, etcdctl's result on this cluster follows.
        self.printed: list[tuple[str, tuple[bool, str], tuple[bool, str] | None]] = []
        self.start(1, "new")
        self.words["m1"] = self.until(self.etcdctl, "member list")[1].split(",")[0]

    def start(self, number: int, state: str) -> None:
        flags = f"--initial-cluster-state {state} --unsafe-no-fsync --strict-reconfig-check=false --bcrypt-cost 4 --election-timeout 2000"
        directory = Path(tempfile.mkdtemp(prefix=f"{self.client.name}-", dir=self.scratch))
        member = Member(self.server, self.identities[number - 1], self.identities[:number], *flags.split(), directory=directory)
        self.members[number] = self.stack.enter_context(member)

    def start_second_member(self) -> None:
        if 2 in self.members:
            self.members[2].kill()
        self.start(2, "existing")
        self.until(self.etcdctl, "member list", "started, m2")
        self.until(self.etcdctl, f"endpoint status --endpoints {self.words['client2']}")

    def wait_for_second_member(self) -> None:
        self.until(self.etcdctl, f"get key --endpoints {self.words['client2']}")

    def write_history(self) -> None:
        for name in ("older", "revision"):
            self.words[name] = json.loads(self.call(self.etcdctl, f"put key {name} -w json")[1])["header"]["revision"]

    def raise_alarm(self) -> None:
        alarm = {"action": "ACTIVATE", "memberID": int(self.words["m1"], 16), "alarm": "NOSPACE"}
        self.members[1].endpoint.call("/v3/maintenance/alarm", alarm, TIMEOUT_SECONDS)

    def call(self, client: Path, line: str, text: str = "") -> tuple[bool, str]:
        # etcdctl refuses a flag whose variable is set.
        variables = {name: value for name, value in self.variables.items() if name[8:].lower().replace("_", "-") + " " not in line}
        command = [client, *shlex.split(line)]
        ended = subprocess.run(command, input=f"{text}\n".encode(), env=variables, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        self.stderr = ended.stderr
        return ended.returncode == 0, ended.stdout.decode(errors="surrogateescape")

    def until(self, client: Path, line: str, text: str = "") -> tuple[bool, str]:
        def attempt() -> tuple[bool, str]:
            has_succeeded, output = self.call(client, line)
            assert has_succeeded and text in output, self.stderr
            return has_succeeded, output

        return eventually(f"the success of `{line}` on {self.server}", attempt, TIMEOUT_SECONDS, interval=0.1, tolerate=AssertionError)

    def beside_etcdctl(self, line: str) -> list[tuple[bool, str]]:
        """Returns the results of the client and of etcdctl, from a moment in which the cluster's sizes and indexes did not change."""
        earlier = []

        def attempt() -> list[tuple[bool, str]] | None:
            results = [self.call(client, line) for client in (self.client, self.etcdctl)]
            ours, theirs = ((has_succeeded, masked(line, output, {})) for has_succeeded, output in results)
            is_settled = theirs in (ours, *earlier[-1:])
            earlier.append(theirs)
            return [ours, theirs] if is_settled else None

        return eventually(f"a stable output of `{line}`", attempt, TIMEOUT_SECONDS, interval=0)

    def command(self, mark: str, template: str, flags: str) -> None:
        template, _, name = template.partition(" > ")
        template, _, text = template.partition(" < ")
        label = " ".join(part for part in (flags, template) if part)
        line = re.sub(r"(\w+)\|(\w+)", r"\1" if self.client == self.etcdctl else r"\2", label).format(**self.words)
        if mark == "=":
            if self.client != self.etcdctl:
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


def run(server: Path, client: Path, identities: list[Identity], scratch: Path) -> list[tuple[str, tuple[bool, str], tuple[bool, str] | None]]:
    with ExitStack() as stack:
        session = Run(server, client, identities, scratch, stack)
        for lines, flags in ((TABLE, ""), (TABLE, "-w json"), (TABLE, "-w fields"), (END, "")):
            session.table(lines, flags)
        return session.printed


@pytest.mark.ci
def test_administration_commands_print_what_etcdctl_prints(server, scratch):
    # Both clusters use the same URLs, because the commands print them.
    identities = [loopback(name) for name in ("m1", "m2", "down")]
    expected, differences = (result for _, result, _ in run(server, program("etcdctl"), identities, scratch)), []
    for label, ours, beside in run(server, kelson(), identities, scratch):
        theirs = beside or next(expected)
        print(f"{label!a}: {ours!r}")
        if theirs != ours:
            differences.append(f"{label!a}\n  etcdctl: {theirs!r:.1500}\n  kelson:  {ours!r:.1500}")
    assert not differences, "\n".join([f"{len(differences)} commands differ:", *differences])
