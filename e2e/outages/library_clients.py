"""Starts the programs in library_programs/, connects their clients to the members, and records what the clients report.

A program runs one client for each argument `NAME,KEEPALIVES,HOST:PORT[,HOST:PORT...]`. With `on` as KEEPALIVES, the client sends a ping every
10 s, and waits 3 s for the response. A client prints lines of the form `NAME KIND [DETAIL]`, and does three things until it is killed:

* It starts a request with a deadline of 5 s every 500 ms, and reports `served` or `failed`. Request N puts the key `puts/NAME/N`, except that
  every third request is a linearizable read. Only the library repeats a request.
* It watches the key `tick`, and reports each `event`. If the library gives the watch up, the client reports `watch-ended` and starts another.
* It attaches the key `leases/NAME` to one lease of 10 s, and reports `renewed` after each renewal.

A `note` is only for the log.
"""

import itertools
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from pathlib import Path

from e2e.lab.faults.balancer import relay
from e2e.lab.faults.network import HUB_ADDRESS
from e2e.lab.processes import RunError
from e2e.lab.sandbox import background, log
from e2e.outages.library_builds import LIBRARIES, Command

REQUESTS_PER_SECOND = 2
TLS_PORT = 2479
# The follower on which every client starts, and which every fault hits.
SICK = 1


class Route(StrEnum):
    """How a client reaches the members."""

    # A balancer that takes the members in turn.
    ONE_ADDRESS = "one-address"
    # A balancer that skips the members that are not ready. Without a quorum, it closes each new connection.
    PROBED_ADDRESS = "probed-address"
    SICK_MEMBER = "sick-member"
    ALL_ENDPOINTS = "all-endpoints"


@dataclass
class Backends:
    """What all balancers know about the members."""

    addresses: list[str]
    # The fault sets this instead of real probes, so that both servers meet the same balancer.
    unready: set[int] = field(default_factory=set)


class Client:
    """One client in a program. It has listeners of its own, so that no other client influences which member it reaches."""

    def __init__(self, library: str, route: Route, keepalives: str, backends: Backends) -> None:
        self.name = f"{library}:{route}:{keepalives}"
        # The monotonic times of the reports, by kind.
        self.reports: dict[str, list[float]] = defaultdict(list)
        self._backends, self._port = backends, TLS_PORT if LIBRARIES[library].needs_tls else 2379
        members = range(len(backends.addresses))
        self._turns = (turn % len(members) for turn in itertools.count(SICK + 1))
        if route in (Route.ONE_ADDRESS, Route.PROBED_ADDRESS):
            endpoints = [self._listen(partial(self._balanced, route))]
        else:
            endpoints = [self._listen(partial(self._direct, member)) for member in (members if route == Route.ALL_ENDPOINTS else [SICK])]
        self.argument = ",".join([self.name, keepalives, *endpoints])

    def has_worked_since(self, start: float) -> bool:
        """Whether a request, the watch and a renewal have all succeeded after the monotonic time `start`."""
        return all(self.times(kind, start) for kind in ("served", "event", "renewed"))

    def has_started(self) -> bool:
        """Until this holds, the client can reach only `SICK`. Its streams therefore start there, even if its library chooses at random."""
        return self.has_worked_since(0)

    def times(self, kind: str, start: float) -> list[float]:
        return [moment for moment in self.reports[kind] if moment > start]

    def _direct(self, member: int) -> int | None:
        return member if member == SICK or self.has_started() else None

    def _balanced(self, route: Route) -> int | None:
        if not self.has_started():
            return SICK
        skipped = self._backends.unready if route == Route.PROBED_ADDRESS else set()
        return next((member for member in itertools.islice(self._turns, len(self._backends.addresses)) if member not in skipped), None)

    def _listen(self, choose: Callable[[], int | None]) -> str:
        """Returns a new endpoint. It passes each connection to the member that `choose` returns, or closes it if there is none."""
        listener = socket.create_server((HUB_ADDRESS, 0))

        def accept() -> None:
            while True:
                connection, member = listener.accept()[0], choose()
                log(f"{self.name} connects to member {member}")
                if member is None:
                    connection.close()
                else:
                    background(partial(relay, connection, (self._backends.addresses[member], self._port)))

        background(accept)
        return f"{HUB_ADDRESS}:{listener.getsockname()[1]}"


def start_program(library: str, command: Command, backends: Backends) -> list[Client]:
    """Starts a client for each route and keepalive setting that the library supports. The run fails if the program exits."""
    routes = [route for route in Route if route != Route.ALL_ENDPOINTS or LIBRARIES[library].takes_list]
    settings = ["on", "off"] if LIBRARIES[library].has_keepalives else ["off"]
    clients = [Client(library, route, keepalives, backends) for route in routes for keepalives in settings]
    with Path(f"{library}.log").open("wb") as errors:
        process = subprocess.Popen([*command, *(client.argument for client in clients)], stdout=subprocess.PIPE, stderr=errors, text=True)

    def record() -> None:
        by_name = {client.name: client for client in clients}
        for line in process.stdout or ():
            name, kind, *detail = line.split()
            by_name[name].reports[kind].append(time.monotonic())
            if detail:
                log(line.rstrip())
        raise RunError(f"the program on {library} exited with status {process.wait()}")

    background(record)
    return clients
