"""The members of one run, with default timing flags, and the network, disks, names and certificates that they depend on.

It works in the current directory of a sandbox. Except in a benchmark, data directories are on a tmpfs, so that the machine's disk adds no delay.
"""

import contextlib
import http.client
import os
import signal
import subprocess
import time
from functools import partial
from pathlib import Path

from certificates import DAY_SECONDS, Certificates
from disks import SlowDisk
from gateway import CallError, Endpoint, Json, retry
from hosts import Host, bridge
from names import NameServer
from router import Router
from sandbox import command
from situations import Environment

STARTUP_SECONDS = 30
# How long a member has to exit after SIGTERM, before a restart kills it as a service manager would.
GRACE_SECONDS = 15
LONG_LOG_ENTRIES = 2000
THIRD_SITE_ROUND_TRIP_SECONDS = 0.08
# What Kelson logs about a peer that has lost data, and what etcd logs when it has lost its own.
ACCUSATIONS = ("log of a remote peer went back", "empty or outdated data directory", "corrupted, truncated, or lost")


class Member:
    def __init__(self, name: str, host: Host, arguments: list[str]) -> None:
        self.name = name
        self.is_paused = False
        self.endpoint = Endpoint(partial(http.client.HTTPConnection, host.client_address, 2379))
        self.log = Path(f"{name}.log")
        self._host, self._arguments = host, arguments
        self._unasked_exits: list[int] = []
        self._launch()

    def _launch(self) -> None:
        with self.log.open("ab") as log:
            self._process = self._host.call(lambda: subprocess.Popen(self._arguments, stdout=log, stderr=log))
        self.should_run = True

    def stop(self, number: signal.Signals) -> None:
        """Sends SIGKILL or SIGTERM, and does not wait."""
        self._unasked_exits = self.unasked_exits()
        self.should_run = False
        self._process.send_signal(number)

    def start(self) -> None:
        """Starts a stopped member on its own data."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(GRACE_SECONDS)
        self._process.kill()
        self._process.wait()
        self._launch()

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
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def await_reads(self, seconds: float) -> None:
        """Returns once the member serves a linearizable read. Raises `CallError` after `seconds`."""
        retry(partial(self.endpoint.call, "/v3/kv/range", {"key": "AA=="}, 2), seconds)

    def status(self) -> Json:
        return self.endpoint.call("/v3/maintenance/status", {}, 2)


class Cluster:
    """Starts on a fast network and fast disks. `prepare` and `slow_down_disks` bring the environment about."""

    def __init__(
        self,
        binary: Path,
        environment: Environment,
        certificate_seconds: int = DAY_SECONDS,
        *,
        may_stall: bool = False,
        client_tls_port: int | None = None,
        is_benchmark: bool = False,
        flags: tuple[str, ...] = (),
    ) -> None:
        """With `client_tls_port`, each member also serves clients there, with the certificate that the peers use.

        In a benchmark, the members write to the machine's disk, and the kernel carries their packets instead of the router.
        Every member gets `flags` in addition to its own.
        """
        self.client_tls_port = client_tls_port
        self.environment = environment
        self.is_kelson = "kelson" in subprocess.check_output([binary, "--version"], text=True).lower()
        Path("data").mkdir()
        self.hosts = [Host(number) for number in range(environment.size)]
        if is_benchmark:
            bridge(self.hosts)
        else:
            command("mount", "-t", "tmpfs", "data", "data")
        self.router = Router(self.hosts)
        self.name_server = NameServer(self.hosts)
        self.disks = [SlowDisk(self.hosts[number]) for number in environment.slow]
        # By member, if steps may stall the disks.
        self.stallable_disks = [SlowDisk(host) for host in self.hosts] if may_stall else []
        self.certificates = Certificates(self.hosts, certificate_seconds) if environment.has_tls else None
        self.members = [
            Member(f"m{number}", host, [str(binary), *self._flags(number), *flags]) for number, host in enumerate(self.hosts)
        ]
        self._ids: list[str] = []

    def _flags(self, number: int) -> list[str]:
        scheme = "https" if self.certificates else "http"
        urls = [f"{scheme}://{host.name if self.environment.has_names else host.peer_address}:2380" for host in self.hosts]
        host = self.hosts[number]
        client_urls, client_tls = f"http://{host.client_address}:2379", []
        if self.client_tls_port:
            client_urls += f",https://{host.client_address}:{self.client_tls_port}"
            client_tls = ["--cert-file=pki/peer.crt", "--key-file=pki/peer.key"]
        return [
            f"--name=m{number}",
            f"--data-dir=data/m{number}",
            f"--listen-client-urls={client_urls}",
            *client_tls,
            *self._role(number),
            f"--listen-peer-urls={scheme}://{host.peer_address}:2380",
            f"--initial-advertise-peer-urls={urls[number]}",
            "--initial-cluster=" + ",".join(f"m{peer}={url}" for peer, url in enumerate(urls)),
            *(Certificates.FLAGS if self.certificates else ()),
        ]

    def _role(self, number: int) -> list[str]:
        """Returns the flags that say whether clients find the member, and whether it should lead. etcd has only the first kind."""
        advertised = f"--advertise-client-urls=http://{self.hosts[number].client_address}:2379"
        if not (self.environment.has_sites and self.is_kelson):
            return [advertised]
        first, _, third = self.environment.sites.values()
        return ["--witness"] if number in third else [advertised, f"--leader-priority={2 if number in first else 1}"]

    def prepare(self) -> None:
        """Waits for the members, makes member 0 the leader, and brings about the environment except its slow disks."""
        environment = self.environment
        for member in self.members:
            member.await_reads(STARTUP_SECONDS)
        self._ids = [retry(member.status, STARTUP_SECONDS)["header"]["member_id"] for member in self.members]
        retry(partial(self.move_leader, 0), STARTUP_SECONDS)
        if environment.has_long_log:
            # One at a time, because concurrent writes can share an entry.
            put = partial(self.members[0].endpoint.call, "/v3/kv/put", {"key": "AA=="}, 5)
            for _ in range(LONG_LOG_ENTRIES):
                retry(put, STARTUP_SECONDS)
        # Both servers connect to their peers in the background.
        time.sleep(1)
        if environment.has_member_down:
            self.members[-1].stop(signal.SIGKILL)
        self.router.round_trip_seconds = environment.round_trip_ms / 1000
        if environment.has_sites:
            self.router.distant = {environment.size - 1: THIRD_SITE_ROUND_TRIP_SECONDS}
        self.router.loss = environment.loss_percent / 100
        # TCP and the servers measure the new round trip.
        time.sleep(2)
        retry(partial(self.move_leader, 0), STARTUP_SECONDS)

    def slow_down_disks(self) -> None:
        for disk in self.disks:
            disk.delay_seconds = self.environment.fsync_ms / 1000

    def heal(self) -> None:
        """Ends every fault, except that stopped members stay down."""
        self.router.heal()
        self.name_server.state = "answering"
        for disk in self.disks:
            disk.delay_seconds = 0
        if self.certificates:
            self.certificates.issue(DAY_SECONDS)

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all running members."""
        return sum(member.cpu_seconds() for member in self.members)

    def number_of(self, member_id: str) -> int:
        """Returns the number of the member with this hexadecimal id."""
        return self._ids.index(str(int(member_id, 16)))

    def leader(self) -> int | None:
        """Returns the member that claims to lead in the highest term, if any does."""
        return self.leadership()[1]

    def leadership(self) -> tuple[int, int | None]:
        """Returns the highest term in which a member claims to lead, and that member. Without a leader, the term is 0."""
        claims = []
        for number, member in enumerate(self.members):
            if member.should_run and not member.is_paused:
                with contextlib.suppress(CallError):
                    status = member.status()
                    if status.get("leader") == self._ids[number]:
                        claims.append((int(status["raftTerm"]), number))
        return max(claims) if claims else (0, None)

    def move_leader(self, target: int) -> None:
        """Asks once. Raises `CallError` if there is no leader, or it does not report success."""
        leader = self.leader()
        if leader is None:
            raise CallError("there is no leader")
        if leader != target:
            self.members[leader].endpoint.call("/v3/maintenance/transfer-leadership", {"targetID": self._ids[target]}, 8)

    def violations(self) -> list[str]:
        """Returns the exits that nobody asked for, and the reports of lost data, all of which are false."""
        found = []
        for member in self.members:
            found += [f"{member.name} exited with status {status}" for status in member.unasked_exits()]
            log = member.log.read_text(errors="replace")
            if any(accusation in log for accusation in ACCUSATIONS):
                found.append(f"{member.name} logged that an intact member has lost data")
        return found
