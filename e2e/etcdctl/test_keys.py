#!/usr/bin/env python3
"""Compares what `kelson get`, `put`, `del` and `watch` print with what etcdctl prints, byte for byte.

    ETCD=<etcd binary> KELSON=<kelson binary> ETCDCTL=<etcdctl binary> keys.py

Each client runs the same commands on a new member with the same ids, first of etcd and then of Kelson. The member has the
certificates of `kelson init`, so this also shows that Go accepts them.
"""

import http.client
import json
import os
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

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

    def __init__(self, client: str, directory: Path, port: int) -> None:
        self.client, self.port = client, port
        self.printed: list[tuple[str, bool, bytes]] = []
        self.variables = {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{port}", "ETCDCTL_CACERT": str(directory / "client-ca.crt")}
        self.variables |= {"ETCDCTL_CERT": str(directory / "root.crt"), "ETCDCTL_KEY": str(directory / "root.key")}
        self.variables |= {"ETCDCTL_COMMAND_TIMEOUT": "1m", "ETCDCTL_DIAL_TIMEOUT": "1m"}

    def post(self, path: str, body: object) -> None:
        context = ssl.create_default_context(cafile=self.variables["ETCDCTL_CACERT"])
        context.load_cert_chain(self.variables["ETCDCTL_CERT"], self.variables["ETCDCTL_KEY"])
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=TIMEOUT_SECONDS)
        connection.request("POST", path, json.dumps(body))
        response = connection.getresponse()
        assert response.status == http.HTTPStatus.OK, response.read()

    def etcdctl(self, *arguments: str, text: str = "") -> None:
        subprocess.run([os.environ["ETCDCTL"], *arguments], input=text.encode(), env=self.variables, capture_output=True, check=True)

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
        self.post("/v3/lease/grant", {"ID": 0x1F, "TTL": 3600})
        for line in (WRITES + READS).replace("\nlines\n", "\0lines\0").strip().split("\n"):
            for flags in FORMATS if line else ():
                self.command(line.replace("\0", "\n"), flags)
        for line in DELETES:
            for flags in FORMATS:
                self.etcdctl("txn", text="\nput x 1\nput xa 2\nput xb 3\n\n\n")
                self.command(line, flags)
        self.command("del x y")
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


def run(server: str, client: str, directory: Path, ports: list[int]) -> list[tuple[str, bool, bytes]]:
    client_url, peer_url = (f"https://127.0.0.1:{port}" for port in ports)
    flags = f"""--name m1 --max-txn-ops 4000 --unsafe-no-fsync --listen-client-urls {client_url} --advertise-client-urls {client_url}
        --listen-peer-urls {peer_url} --initial-advertise-peer-urls {peer_url} --initial-cluster m1={peer_url}
        --cert-file server.crt --key-file server.key --trusted-ca-file client-ca.crt --client-cert-auth
        --peer-cert-file peer.crt --peer-key-file peer.key --peer-trusted-ca-file peer-ca.crt --peer-client-cert-auth
        --client-cert-file ../root.crt --client-key-file ../root.key"""
    command = [server, "--data-dir", tempfile.mkdtemp(dir=directory), *flags.split()]
    with subprocess.Popen(command, cwd=directory / "m1", env={}, stderr=subprocess.DEVNULL) as member:
        try:
            session, deadline = Run(client, directory, ports[0]), time.monotonic() + TIMEOUT_SECONDS
            while subprocess.run([os.environ["ETCDCTL"], "get", "a"], env=session.variables, capture_output=True, check=False).returncode:
                assert member.poll() is None and time.monotonic() < deadline, f"{server} does not serve"
            session.all_commands()
            return session.printed
        finally:
            member.kill()


def main() -> int:
    if not {"ETCD", "KELSON", "ETCDCTL"} <= set(os.environ):
        sys.exit(__doc__)
    etcd, kelson, etcdctl = (str(Path(os.environ[name]).resolve()) for name in ("ETCD", "KELSON", "ETCDCTL"))
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        ports = [first.getsockname()[1], second.getsockname()[1]]
    count, differences = 0, 0
    with tempfile.TemporaryDirectory() as scratch:
        subprocess.run([kelson, "init", scratch, "m1=127.0.0.1"], stdout=subprocess.DEVNULL, check=True)
        for server in (etcd, kelson):
            expected, found = (run(server, client, Path(scratch), ports) for client in (etcdctl, kelson))
            for (line, *theirs), (_, *ours) in zip(expected, found, strict=True):
                count += 1
                if theirs != ours:
                    differences += 1
                    print(f"DIFF {line!a} on {server}\n  etcdctl: {theirs!a:.900}\n  kelson:  {ours!a:.900}")
    print(f"{count} commands, {differences} differ")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
