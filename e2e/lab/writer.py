"""Clients that write through etcd's Go client while a test changes the cluster. Their sources are in e2e/clients/go."""

import fcntl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from e2e.lab.hosts import COMMAND_TIMEOUT_SECONDS, Host
from e2e.lab.processes import build_go
from e2e.lab.tools import ROOT


@cache
def go_client(name: str) -> Path:
    """Builds `writer` or `application`, and returns the binary."""
    binary = ROOT / "target/e2e" / name
    binary.parent.mkdir(parents=True, exist_ok=True)
    # Without the lock, a test could start the binary while a parallel test is still writing it.
    with binary.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return build_go(f"clients/go/{name}", binary)


@contextmanager
def writing(host: Host, name: str, *arguments: str, variables: dict[str, str] | None = None) -> Iterator[list[str]]:
    """Runs a Go client on `host` for the duration of the context, and checks its verdict. The list then receives the client's summary.

    `writer DIRECTORY ENDPOINT...` fails if any request fails. `application` tolerates an outage, but not the loss of a write, an event or a lease.
    """
    assignments = [f"{variable}={value}" for variable, value in (variables or {}).items()]
    command = host.command(*assignments, host.lab.share(go_client(name)), *arguments)
    client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert client.stdin and client.stdout
    summary: list[str] = []
    try:
        line = client.stdout.readline()
        assert line == "writing\n", f"the Go client cannot write: {line}"
        yield summary
    except BaseException:
        # The client stops writing at the end of its input. Its final check is of no interest now, and may hang.
        client.stdin.close()
        raise
    summary.append(client.communicate(timeout=COMMAND_TIMEOUT_SECONDS)[0].strip())
    print("Go client:", summary[0])
    assert client.returncode == 0, f"the Go client failed: {summary[0]}"
