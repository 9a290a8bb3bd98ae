"""A cluster that `kelson cluster` manages on the hosts of a lab, and the checks that its scenarios share."""

import json
import re
import time
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from e2e.lab.hosts import Host, Lab
from e2e.lab.pages import page_text
from e2e.lab.tools import ROOT
from e2e.lab.writer import writing


def expect(text: str, output: str) -> None:
    assert text in output, f"expected {text!r} in:\n{output}"


def expect_shown(page: str, output: str) -> None:
    """Checks that `output` has each line of output that `page` shows, apart from what differs between runs."""

    def lines(text: str) -> set[str]:
        return {re.sub(r"\b\d[\d.]*( [KM]iB)?|, leader| Advice: \d+\.", "", line).strip() for line in text.splitlines()}

    shown = "".join(re.findall(r"```text\n(.*?)```", page_text(page), re.DOTALL))
    assert shown and lines(shown) <= lines(output) | {""}, lines(shown) - lines(output)


def check_service_journal(host: Host) -> None:
    """Checks that systemd understood the member's unit, and never had to kill a member that ignored SIGTERM. systemd only logs either problem."""
    complaints = re.findall(r"^.*(?:Unknown (?:key|section)|State 'stop-sigterm' timed out).*$", host.journal("kelson"), re.MULTILINE)
    assert not complaints, f"systemd on {host.name} logged: {complaints}"


class Site:
    """A workstation whose shell is in the cluster directory `prod`, and the hosts of that cluster."""

    def __init__(self, lab: Lab, hosts: int, members: int, flags: str = "--ssh-user ubuntu", program: Path | None = None) -> None:
        """Boots `hosts` hosts, and runs `kelson init` with `flags` for the first `members` of them. `program` replaces kelson in that command."""
        self.lab = lab
        self.workstation, self.hosts = lab.create_hosts(hosts)
        self.directory = self.workstation.home / "prod"
        self.written: dict[str, str] = {}
        pairs = " ".join(f"{host.name}={host.address}" for host in self.hosts[:members])
        self.workstation.run(f"{lab.share(program) if program else 'kelson'} init prod {pairs} {flags}; cd prod; export ETCDCTL_COMMAND_TIMEOUT=1m")

    def run(self, script: str) -> str:
        start = time.monotonic()
        output = self.workstation.run(f". ./cluster.env; {script}")
        if "cluster" in script or script.startswith("./"):
            print(f"$ {script}  # {time.monotonic() - start:.0f} s\n{output}")
        return output

    def fails(self, script: str, text: str) -> str:
        status, output = self.workstation.attempt(f". ./cluster.env; {script}")
        print(f"$ {script}\n{output}")
        assert status, f"this should fail: {script}"
        expect(text, output)
        return output

    def refuses(self, script: str, text: str) -> None:
        """Checks that `script` fails with `text`, and changes neither the cluster directory nor a host's settings or process."""
        before = self.state()
        self.fails(script, text)
        assert self.state() == before

    def state(self) -> tuple[dict[Path, bytes], list[int]]:
        places = [self.directory, *(host.root / "etc/kelson" for host in self.hosts)]
        return {path: path.read_bytes() for place in places for path in place.rglob("*") if path.is_file()}, self.pids()

    def pids(self) -> list[int]:
        return [host.member_pid() for host in self.hosts if host.is_on]

    def interrupt(self, command: str, line: str) -> None:
        """Kills `command` once it has printed a line that matches the basic regular expression `line`."""
        self.run(f"rm -f ~/pipe; mkfifo ~/pipe; {command} > ~/pipe & grep -q '{line}' ~/pipe; kill -KILL $!; wait $! || true")

    def put(self, key: str) -> None:
        self.run(f"kelson put /app/{key} value")
        self.written[f"/app/{key}"] = "value"

    def check(self, *members: Host) -> list[dict[str, Any]]:
        """Checks that exactly `members` are listed, and that each has exactly what was written. Returns their reports."""
        reports = []
        for host in members:
            endpoint = f"--endpoints https://{host.address}:2379"
            lines = self.run(f"kelson get /app/ --prefix {endpoint}").split()
            assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.written, (host.name, lines)
            reports.append(json.loads(self.run(f"kelson status -w json {endpoint}")))
            listed = sorted(member["peer_urls"][0] for member in reports[-1]["members"])
            assert listed == sorted(f"https://{member.address}:2380" for member in members), listed
            assert not re.search("FORCE|STATE=new", (host.root / "etc/kelson/kelson.env").read_text())
            check_service_journal(host)
        return reports

    def writing(self, *members: Host, files: str = "prod") -> AbstractContextManager[list[str]]:
        """Checks that a Go client with the endpoints of `members` loses no request and no key during the context.

        The client takes root's certificate from the directory `files` on the workstation.
        """
        return writing(self.workstation, "writer", files, *(f"https://{host.address}:2379" for host in members))


def install_by_hand(host: Host, binary: Path, user: str = "kelson") -> None:
    """Installs `binary` and the unit in deploy/systemd, as an operator would without `kelson cluster`."""
    host.install(binary, "/usr/local/bin/kelson")
    unit = (ROOT / "deploy/systemd/kelson.service").read_text()
    host.write("/etc/systemd/system/kelson.service", re.sub(r"(?m)^(User|Group)=.*", rf"\1={user}", unit))
    host.run(f"useradd --system --user-group {user}; systemctl daemon-reload")
