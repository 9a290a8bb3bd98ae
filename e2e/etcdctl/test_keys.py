"""Compares what `kelson get`, `put`, `del` and `watch` print with what etcdctl prints, byte for byte.

Each client runs the same commands on a new member with the same ids, once of etcd and once of Kelson. The member has the
certificates of `kelson init`, so this also shows that Go accepts them.
"""

import shlex
import ssl
import subprocess
import tempfile
import threading
from pathlib import Path

import pytest

from e2e.lab.members import Identity, Member, loopback
from e2e.lab.tools import kelson, program

TIMEOUT_SECONDS = 60
FORMATS = ("", "-w json", "-w fields", "--hex", "--hex -w fields")
# Quotes, control characters, UTF-8 that is printable and that is not, and bytes that are no UTF-8.
ODD = "'café \"\\ \a\t\x1b\x7f\u0085\u00a0\u202e\U0001f980\U000e0001\udcff'"
# `< TEXT` at the end of a command is its standard input. Each command runs in every format.
WRITES = f"""
put a 1
put a 2 --prev-kv
put a/new 1 --prev-kv
put b ''
put c leased --lease=1f
put c other --ignore-lease --prev-kv
put c --ignore-value --lease 1f
put c 1 --lease=99
put -- -d -1
put '' 1
put {ODD} {ODD}
put \udcff\udcfe 1
put e < 'two\nlines\n'
put e < ''
"""
READS = f"""
get a
get missing
get ''
get a c
get c a
get a --prefix
get --prefix ''
get \udcff --prefix
get {ODD}
get b --from-key
get '' --from-key --keys-only
get '' --prefix --limit 2
get a --prefix --limit=2 --keys-only
get a --rev 2
get a --rev 9999
get a --prefix --print-value-only
get a --consistency=s
get '' --prefix --order=descend --limit=3
get '' --prefix --sort-by=MODIFY
get a --prefix --from-key
get a --keys-only --count-only
"""
# They take several pages.
LISTINGS = """
get many/ --prefix
get many/ --prefix --limit 1000
get many/ --prefix --limit 1001
get many/ --prefix --limit 3500
get many/ --prefix --order DESCEND
"""
DELETES = ("del missing", "del x", "del x --prefix --prev-kv", "del x xb --range --prev-kv", "del x --from-key", "del x y --prefix")
# A watch is read up to the line with the value END.
WATCHES = ("watch w --rev 1", "watch w --prefix --prev-kv --rev 1", "watch v x --rev 1", "watch --rev=1")
ENDS = (b"END", b"RU5E", rb"\x45\x4e\x44")


class Run:
    """A new member, and what one client has printed for each command."""

    def __init__(self, client: Path, directory: Path, member: Member) -> None:
        self.client, self.member = client, member
        self.printed: list[tuple[str, bool, bytes]] = []
        self.variables = {"ETCDCTL_ENDPOINTS": member.identity.client_address, "ETCDCTL_CACERT": str(directory / "client-ca.crt")}
        self.variables |= {"ETCDCTL_CERT": str(directory / "root.crt"), "ETCDCTL_KEY": str(directory / "root.key")}
        self.variables |= {"ETCDCTL_COMMAND_TIMEOUT": "1m", "ETCDCTL_DIAL_TIMEOUT": "1m"}

    def etcdctl(self, *arguments: str, text: str = "") -> None:
        subprocess.run([program("etcdctl"), *arguments], input=text.encode(), env=self.variables, capture_output=True, check=True)

    def command(self, line: str, flags: str = "") -> None:
        line, _, text = line.partition(" < ")
        name, *words = shlex.split(line)
        command = [self.client, name, *flags.split(), *words]
        stdin = "".join(shlex.split(text)).encode()
        ended = subprocess.run(command, input=stdin, env=self.variables, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        self.printed.append((f"{line} {flags}", ended.returncode == 0, ended.stdout))

    def watch(self, line: str, flags: str) -> None:
        variables = self.variables | ({} if line.split()[1][0] != "-" else {"ETCDCTL_WATCH_KEY": "w"})
        output = b""
        with subprocess.Popen([self.client, *f"{line} {flags}".split()], env=variables, stdout=subprocess.PIPE) as process:
            timer = threading.Timer(TIMEOUT_SECONDS, process.kill)
            timer.start()
            while not any(end in output for end in ENDS) and (text := process.stdout.readline()):
                output += text
            timer.cancel()
            process.kill()
        assert any(end in output for end in ENDS), (self.client, line, output)
        self.printed.append((f"{line} {flags}", True, output))

    def all_commands(self) -> None:
        self.member.endpoint.call("/v3/lease/grant", {"ID": 0x1F, "TTL": 3600}, TIMEOUT_SECONDS)
        for line in (WRITES + READS).replace("\nlines\n", "\0lines\0").strip().split("\n"):
            for flags in FORMATS if line else ():
                self.command(line.replace("\0", "\n"), flags)
        for line in DELETES:
            for flags in FORMATS:
                self.etcdctl("txn", text="\nput x 1\nput xa 2\nput xb 3\n\n\n")
                self.command(line, flags)
        self.command("del x y --range")
        for arguments in ("put w 1", "put w/a 1 --lease=1f", "put w 2", "del w", "put w END"):
            self.etcdctl(*arguments.split())
        for line in WATCHES:
            for flags in FORMATS:
                self.watch(line, flags)
        self.etcdctl("txn", text="\n" + "".join(f"put many/{number} {number}\n" for number in range(3500)) + "\n\n")
        for line in LISTINGS.strip().split("\n"):
            for flags in FORMATS[:3]:
                self.command(line, flags)
        self.command("get many/ --prefix --count-only -w fields")
        self.etcdctl("compact", "10")
        for flags in FORMATS:
            self.command("get a --rev 2", flags)
            self.command("watch a --rev 2", flags)


def run(server: Path, client: Path, cluster: Path, identity: Identity) -> list[tuple[str, bool, bytes]]:
    """Runs all commands of `client` on a new member. `cluster` is the directory that `kelson init` has created."""
    flags = f"""--max-txn-ops 4000 --unsafe-no-fsync
        --cert-file {cluster}/m1/server.crt --key-file {cluster}/m1/server.key --trusted-ca-file {cluster}/m1/client-ca.crt --client-cert-auth
        --peer-cert-file {cluster}/m1/peer.crt --peer-key-file {cluster}/m1/peer.key --peer-trusted-ca-file {cluster}/m1/peer-ca.crt
        --peer-client-cert-auth --client-cert-file {cluster}/root.crt --client-key-file {cluster}/root.key"""
    tls = ssl.create_default_context(cafile=cluster / "client-ca.crt")
    tls.load_cert_chain(cluster / "root.crt", cluster / "root.key")
    directory = Path(tempfile.mkdtemp(prefix=f"{client.name}-", dir=cluster.parent))
    with Member(server, identity, [identity], *flags.split(), directory=directory, tls=tls) as member:
        member.await_reads()
        session = Run(client, cluster, member)
        session.all_commands()
        return session.printed


@pytest.mark.ci
def test_key_commands_print_what_etcdctl_prints(server, scratch):
    cluster, identity = scratch / "cluster", loopback("m1", client_scheme="https", peer_scheme="https")
    subprocess.run([kelson(), "init", cluster, "m1=127.0.0.1"], stdout=subprocess.DEVNULL, check=True)
    expected, found = (run(server, client, cluster, identity) for client in (program("etcdctl"), kelson()))
    differences = [
        f"{line!a}\n  etcdctl: {theirs!a:.900}\n  kelson:  {ours!a:.900}"
        for (line, *theirs), (_, *ours) in zip(expected, found, strict=True)
        if theirs != ours
    ]
    assert not differences, "\n".join([f"{len(differences)} of {len(found)} commands differ:", *differences])
