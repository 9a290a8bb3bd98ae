"""Starts members of Kelson or etcd as plain processes, for the scenarios that do not need a host with systemd.

    cluster = [loopback(f"m{number}") for number in range(3)]
    with Member(kelson(), cluster[0], cluster, directory=scratch) as member:
        ...
"""

import contextlib
import itertools
import os
import signal
import socket
import ssl
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Self

from e2e.lab.faults.network import Host
from e2e.lab.gateway import Endpoint, Json, retry

STARTUP_SECONDS = 60
# How long a member has to exit after SIGTERM, before a restart kills it as a service manager would.
GRACE_SECONDS = 15
# These ports are below the range that the kernel assigns to outgoing connections, which could take a port before its member starts.
PORTS = range(10000, 20000)
# Each process starts at another port, so that tests in parallel processes are unlikely to choose the same one.
_candidate_ports = itertools.islice(itertools.cycle(PORTS), os.getpid() * 100 % len(PORTS), None)


def free_port() -> int:
    """Returns a loopback port that is unused now, and that this process has not chosen recently."""
    for port in itertools.islice(_candidate_ports, len(PORTS)):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise OSError(f"no port between {PORTS[0]} and {PORTS[-1]} is free")


@dataclass(frozen=True)
class Identity:
    """A member's name and URLs."""

    name: str
    client_url: str
    peer_url: str
    # The member also serves clients at these URLs, but does not advertise them.
    other_client_urls: tuple[str, ...] = ()
    # Where the member listens for its peers, if `peer_url` contains a host name.
    listen_peer_url: str | None = None
    # A witness must not advertise a client URL.
    is_advertised: bool = True

    @property
    def client_address(self) -> str:
        """The host and port of the client URL."""
        return self.client_url.partition("://")[2]

    def flags(self, cluster: Sequence[Identity]) -> list[str]:
        """Returns the flags that give a member this identity in `cluster`, which includes the member itself."""
        return [
            f"--name={self.name}",
            f"--listen-client-urls={','.join([self.client_url, *self.other_client_urls])}",
            *([f"--advertise-client-urls={self.client_url}"] if self.is_advertised else []),
            f"--listen-peer-urls={self.listen_peer_url or self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in cluster),
        ]


def loopback(name: str, *, client_scheme: str = "http", peer_scheme: str = "http", other_client_urls: tuple[str, ...] = ()) -> Identity:
    """Returns an identity with two free ports on 127.0.0.1."""
    return Identity(name, f"{client_scheme}://127.0.0.1:{free_port()}", f"{peer_scheme}://127.0.0.1:{free_port()}", other_client_urls)


class Member:
    """A member's process. Creating the object starts the process, and leaving a `with` block kills it."""

    def __init__(
        self,
        binary: Path,
        identity: Identity,
        cluster: Sequence[Identity],
        *flags: str,
        directory: Path = Path(),
        host: Host | None = None,
        tls: ssl.SSLContext | None = None,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """The member runs in `directory`, where it keeps its data in `data/NAME` and its log in `NAME.log`.

        With `host`, it runs in that host's network namespace. `tls` is how `endpoint` connects if the client URL is https.
        Its environment has only PATH and `variables`, so that the caller's proxy settings and ETCD_* variables do not affect it.
        """
        self.name, self.identity = identity.name, identity
        self.endpoint = Endpoint.at(identity.client_url, tls)
        self.data, self.log = directory.absolute() / "data" / self.name, directory.absolute() / f"{self.name}.log"
        self.is_paused = False
        self._arguments = [str(binary), f"--data-dir={self.data}", *identity.flags(cluster), *flags]
        self._directory, self._host = directory, host
        self._variables = {"PATH": os.environ["PATH"], **(variables or {})}
        self._unasked_exits: list[int] = []
        self.data.parent.mkdir(parents=True, exist_ok=True)
        self._launch()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _launch(self) -> None:
        with self.log.open("ab") as log:

            def spawn() -> subprocess.Popen[bytes]:
                return subprocess.Popen(self._arguments, cwd=self._directory, env=self._variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

            self._process = self._host.call(spawn) if self._host else spawn()
        self.should_run = True

    @property
    def pid(self) -> int:
        """The id of the member's current process."""
        return self._process.pid

    def stop(self, number: signal.Signals) -> None:
        """Sends SIGKILL or SIGTERM, and does not wait."""
        self._unasked_exits = self.unasked_exits()
        self.should_run = False
        self._process.send_signal(number)

    def kill(self) -> None:
        """Kills the member, and waits for its exit."""
        self.stop(signal.SIGKILL)
        self._process.wait()

    def start(self) -> None:
        """Starts a stopped member again on its own data."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(GRACE_SECONDS)
        self._process.kill()
        self._process.wait()
        self._launch()

    def await_exit(self, seconds: float) -> int:
        """Waits for a member that stops by itself, for example after its removal, and returns its exit status."""
        self.should_run = False
        return self._process.wait(seconds)

    def set_paused(self, is_paused: bool) -> None:
        self.is_paused = is_paused
        self._process.send_signal(signal.SIGSTOP if is_paused else signal.SIGCONT)

    def unasked_exits(self) -> list[int]:
        """Returns the status of each exit that no signal asked for."""
        status = self._process.poll()
        return self._unasked_exits + ([status] if self.should_run and status is not None else [])

    def cpu_seconds(self) -> float:
        """Returns the user and system time of the running process."""
        # proc_pid_stat(5): utime and stime are fields 14 and 15, and the name in parentheses is field 2.
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def await_reads(self, seconds: float = STARTUP_SECONDS) -> None:
        """Returns once the member serves a linearizable read. Raises `CallError` after `seconds`."""
        retry(partial(self.endpoint.call, "/v3/kv/range", {"key": "AA=="}, 2), seconds)

    def status(self) -> Json:
        return self.endpoint.call("/v3/maintenance/status", {}, 2)
