"""A cluster that `kelson cluster` manages on the machines of lab.py, for the stories of cluster.py and incidents.py."""

import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lab import HERE, ROOT, Machine, create_lab


def expect(text: str, output: str) -> None:
    assert text in output, f"expected {text!r} in:\n{output}"


def expect_shown(page: str, output: str) -> None:
    """Checks that `output` has each line of output that `page` shows, apart from what differs between runs."""

    def lines(text: str) -> set[str]:
        return {re.sub(r"\b\d[\d.]*( [KM]iB)?|, leader| Advice: \d+\.", "", line).strip() for line in text.splitlines()}

    shown = "".join(re.findall(r"```text\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL))
    assert shown and lines(shown) <= lines(output) | {""}, lines(shown) - lines(output)


def build_go_clients(directory: str) -> None:
    """Builds the programs that KELSON_WRITER and KELSON_APPLICATION are to name in `directory`, unless those are set."""
    for name in ("writer", "application"):
        if (variable := f"KELSON_{name.upper()}") not in os.environ:
            os.environ[variable] = f"{directory}/{name}"
            subprocess.run(["go", "build", "-C", HERE.parent / "goclient", "-o", directory, f"./{name}"], check=True)


class Site:
    """A lab whose workstation is in the directory of a cluster."""

    def __init__(self, machines: int, members: int, flags: str = "--ssh-user ubuntu", program: str = "kelson") -> None:
        self.workstation, self.machines = create_lab(machines)
        self.directory = self.workstation.home / "prod"
        self.written: dict[str, str] = {}
        pairs = " ".join(f"{machine.name}={machine.address}" for machine in self.machines[:members])
        self.workstation.run(f"{program} init prod {pairs} {flags}; cd prod; export ETCDCTL_COMMAND_TIMEOUT=1m")

    def run(self, script: str) -> str:
        start = time.monotonic()
        output = self.workstation.run(f". ./cluster.env; {script}")
        if "cluster" in script or script.startswith("./"):
            print(f"$ {script}  # {time.monotonic() - start:.0f} s\n{output}")
        return output

    def fails(self, script: str, text: str) -> str:
        status, output = self.workstation.attempt(f". ./cluster.env; {script}")
        print(f"$ {script}\n{output}")
        assert status, "this should fail"
        expect(text, output)
        return output

    def refuses(self, script: str, text: str) -> None:
        """Checks that `script` fails with `text`, and changes neither the directory nor a machine's settings or process."""
        before = self.state()
        self.fails(script, text)
        assert self.state() == before

    def state(self) -> tuple[dict[Path, bytes], list[int]]:
        places = [self.directory, *(machine.root / "etc/kelson" for machine in self.machines)]
        return {path: path.read_bytes() for place in places for path in place.rglob("*") if path.is_file()}, self.pids()

    def pids(self) -> list[int]:
        return [machine.member_pid() for machine in self.machines if (machine.root / "pid").exists()]

    def interrupt(self, command: str, line: str) -> None:
        """Kills `command` once it has printed `line`."""
        self.run(f"rm -f ~/pipe; mkfifo ~/pipe; {command} > ~/pipe & grep -q '{line}' ~/pipe; kill -KILL $!; wait $! || true")

    def put(self, key: str) -> None:
        self.run(f"kelson put /app/{key} value")
        self.written[f"/app/{key}"] = "value"

    def check(self, *members: Machine) -> list[dict]:
        """Checks that exactly `members` are listed, and that each has exactly what was written. Returns their reports."""
        reports = []
        for machine in members:
            endpoint = f"--endpoints https://{machine.address}:2379"
            lines = self.run(f"kelson get /app/ --prefix {endpoint}").split()
            assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.written, (machine.name, lines)
            reports.append(json.loads(self.run(f"kelson status -w json {endpoint}")))
            listed = sorted(member["peer_urls"][0] for member in reports[-1]["members"])
            assert listed == sorted(f"https://{member.address}:2380" for member in members), listed
            assert not re.search("FORCE|STATE=new", (machine.root / "etc/kelson/kelson.env").read_text())
        return reports

    @contextmanager
    def writing(self, *members: Machine, files: str = "prod") -> Iterator[None]:
        """Checks that a Go client with the endpoints of `members` loses no request and no key meanwhile. It takes root's certificate from `files`."""
        endpoints = [f"https://{machine.address}:2379" for machine in members]
        command = self.workstation.command(os.environ["KELSON_WRITER"], files, *endpoints)
        writer = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert writer.stdout.readline() == "writing\n"
        yield
        print("Go client:", writer.communicate("")[0])
        assert writer.returncode == 0


def install_by_hand(machine: Machine, binary: str, user: str = "kelson") -> None:
    machine.run(f"""install {binary} /usr/local/bin/kelson; useradd --system --user-group {user}
        sed -E 's/^(User|Group)=.*/\\1={user}/' {ROOT}/deploy/systemd/kelson.service > /etc/systemd/system/kelson.service""")
