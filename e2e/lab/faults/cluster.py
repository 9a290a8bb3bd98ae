"""The members of one run, with default timing flags, and the network, disks, names and certificates that they depend on.

It works in the current directory of a sandbox. Except in a benchmark, data directories are on a tmpfs, so that the machine's disk adds no delay.
"""

import contextlib
import math
import signal
import subprocess
import time
from functools import partial
from pathlib import Path

from e2e.lab.certificates import DAY_SECONDS, Authority
from e2e.lab.faults.disks import SlowDisk
from e2e.lab.faults.environment import Environment
from e2e.lab.faults.names import NameServer
from e2e.lab.faults.network import HUB_ADDRESS, Host, bridge
from e2e.lab.faults.router import Router
from e2e.lab.gateway import CallError, retry
from e2e.lab.members import Identity, Member
from e2e.lab.processes import command

STARTUP_SECONDS = 30
LONG_LOG_ENTRIES = 2000
THIRD_SITE_ROUND_TRIP_SECONDS = 0.08
CLIENT_TLS_FLAGS = ("--cert-file=pki/peer.crt", "--key-file=pki/peer.key")
PEER_TLS_FLAGS = ("--peer-cert-file=pki/peer.crt", "--peer-key-file=pki/peer.key", "--peer-trusted-ca-file=pki/ca.crt", "--peer-client-cert-auth")
# What Kelson logs about a peer that has lost data, and what etcd logs when it has lost its own.
ACCUSATIONS = ("log of a remote peer went back", "empty or outdated data directory", "corrupted, truncated, or lost")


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
        variables: dict[str, str] | None = None,
    ) -> None:
        """With `client_tls_port`, each member also serves clients there, with the certificate that the peers use.

        In a benchmark, the members write to the machine's disk, and the kernel carries their packets instead of the router.
        Every member gets `flags` and `variables` in addition to its own.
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
        self._authority = Authority(Path("pki")) if environment.has_tls else None
        # In Unix time. Without TLS, nothing expires.
        self.certificate_expiry = math.inf
        self._issue_certificate(certificate_seconds)
        identities = [self._identity(number) for number in range(environment.size)]
        self.members = [
            Member(binary, identities[number], identities, *self._flags(number), *flags, host=host, variables=variables)
            for number, host in enumerate(self.hosts)
        ]
        self._ids: list[str] = []

    def _issue_certificate(self, lifetime_seconds: int) -> None:
        """Replaces the certificate that all members share. Both servers reload it when they need it."""
        if self._authority:
            names = [name for host in self.hosts for name in (host.name, host.peer_address, host.client_address)]
            # A balancer listens on the hub's address.
            self.certificate_expiry = self._authority.issue("peer", [*names, HUB_ADDRESS], lifetime_seconds)

    def _is_witness(self, number: int) -> bool:
        """etcd has no witnesses, so its member at the third site is an ordinary voter."""
        return self.environment.has_sites and self.is_kelson and number in self.environment.sites["the third site"]

    def _identity(self, number: int) -> Identity:
        host, scheme = self.hosts[number], "https" if self.environment.has_tls else "http"
        return Identity(
            f"m{number}",
            client_url=f"http://{host.client_address}:2379",
            peer_url=f"{scheme}://{host.name if self.environment.has_names else host.peer_address}:2380",
            other_client_urls=(f"https://{host.client_address}:{self.client_tls_port}",) if self.client_tls_port else (),
            listen_peer_url=f"{scheme}://{host.peer_address}:2380",
            is_advertised=not self._is_witness(number),
        )

    def _flags(self, number: int) -> list[str]:
        flags = [*(CLIENT_TLS_FLAGS if self.client_tls_port else ()), *(PEER_TLS_FLAGS if self.environment.has_tls else ())]
        if self._is_witness(number):
            flags.append("--witness")
        elif self.environment.has_sites and self.is_kelson:
            flags.append(f"--leader-priority={2 if number in self.environment.sites['the first site'] else 1}")
        return flags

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
        self._issue_certificate(DAY_SECONDS)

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

    def await_leader(self, seconds: float) -> int:
        """Returns the leader. Raises `CallError` if there is none for `seconds`."""
        return retry(self._required_leader, seconds)

    def _required_leader(self) -> int:
        leader = self.leader()
        if leader is None:
            raise CallError("there is no leader")
        return leader

    def move_leader(self, target: int) -> None:
        """Asks once. Raises `CallError` if there is no leader, or it does not report success."""
        leader = self._required_leader()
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
