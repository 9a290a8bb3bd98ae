"""Light open-loop clients. A call does not wait for earlier ones, so a gap does not depend on the client's timeout."""

import base64
import contextlib
import itertools
import os
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from e2e.lab.gateway import CallError, Endpoint
from e2e.lab.sandbox import background

LEASE_TTL_SECONDS = 5
# The TTL of the lease that nobody renews. It is longer than the period of a repeated fault, so repeated elections keep it alive.
ABANDONED_TTL_SECONDS = 15
# The shortest gap that can be measured.
WRITE_INTERVAL_SECONDS = 0.2
RENEWAL_INTERVAL_SECONDS = 1
# Longer than the servers' own 7 s. With the intervals, it bounds the calls in flight.
TIMEOUT_SECONDS = 10
PREFIX, PREFIX_END = "outages/", "outages0"
LARGE_VALUE_BYTES = 1_000_000
LEASE_ID, LEASE_KEY = 1, PREFIX + "lease"
ABANDONED_ID, ABANDONED_KEY = 2, "abandoned"
# A shorter gap does not count towards the sum of the gaps.
NOTABLE_GAP_SECONDS = 1


def repeat(call: Callable[[int], object], interval_seconds: float, stopped: threading.Event) -> None:
    """Starts `call(0)`, `call(1)` and so on at fixed intervals, until `stopped` is set. Ignores calls that fail."""

    def attempt(number: int) -> None:
        with contextlib.suppress(CallError):
            call(number)

    def pace() -> None:
        for number in itertools.count():
            background(partial(attempt, number))
            if stopped.wait(interval_seconds):
                return

    background(pace)


@dataclass(frozen=True)
class Write:
    """An acknowledged write, with times of the monotonic clock."""

    key: str
    sent: float
    acknowledged: float


class Writer:
    """Writes distinct keys with `write`, which raises `CallError` unless the write is acknowledged."""

    def __init__(self, prefix: str, write: Callable[[str], object]) -> None:
        self.writes: list[Write] = []
        self.stopped = threading.Event()
        self._prefix, self._write = prefix, write
        repeat(self._attempt, WRITE_INTERVAL_SECONDS, self.stopped)

    def _attempt(self, number: int) -> None:
        key, sent = f"{self._prefix}{number}", time.monotonic()
        self._write(key)
        self.writes.append(Write(key, sent, time.monotonic()))

    def has_written(self, sent_after: float, acknowledged_after: float) -> bool:
        return any(write.sent > sent_after and write.acknowledged > acknowledged_after for write in self.writes)


def gaps(writers: list[Writer], start: float, end: float) -> list[tuple[float, float]]:
    """Returns the length and the beginning of each part of a period in which no writer got an acknowledgment."""
    times = sorted(write.acknowledged for writer in writers for write in writer.writes if start < write.acknowledged < end)
    return [(later - earlier, earlier) for earlier, later in itertools.pairwise([start, *times, end])]


def longest_gap(writers: list[Writer], start: float, end: float) -> tuple[float, float]:
    """Returns the length and the beginning of the longest gap."""
    return max(gaps(writers, start, end))


def sum_of_gaps(writers: list[Writer], start: float, end: float) -> float:
    """Returns the total length of the gaps above `NOTABLE_GAP_SECONDS`."""
    return sum(length for length, _ in gaps(writers, start, end) if length > NOTABLE_GAP_SECONDS)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def put(endpoint: Endpoint, key: str, lease: int = 0) -> None:
    endpoint.call("/v3/kv/put", {"key": encode(key), "value": encode(key), "lease": lease}, TIMEOUT_SECONDS)


def put_large(endpoint: Endpoint) -> None:
    """Sends one put that does not compress. It need not succeed."""
    value = base64.b64encode(os.urandom(LARGE_VALUE_BYTES)).decode()
    with contextlib.suppress(CallError):
        endpoint.call("/v3/kv/put", {"key": encode("large"), "value": value}, TIMEOUT_SECONDS)


def read_keys(endpoint: Endpoint) -> set[str]:
    """Returns the keys that hold what `put` writes, by a linearizable read."""
    response = endpoint.call("/v3/kv/range", {"key": encode(PREFIX), "range_end": encode(PREFIX_END)}, 3)
    return {base64.b64decode(pair["key"]).decode() for pair in response.get("kvs", []) if pair.get("value") == pair["key"]}


def hold_lease(endpoints: list[Endpoint]) -> None:
    """Attaches `LEASE_KEY` to a new lease, and renews that through every endpoint until the run ends."""

    def renew(endpoint: Endpoint, _number: int) -> None:
        endpoint.call("/v3/lease/keepalive", {"ID": LEASE_ID}, TIMEOUT_SECONDS)

    endpoints[0].call("/v3/lease/grant", {"ID": LEASE_ID, "TTL": LEASE_TTL_SECONDS}, TIMEOUT_SECONDS)
    for endpoint in endpoints:
        repeat(partial(renew, endpoint), RENEWAL_INTERVAL_SECONDS, threading.Event())
    put(endpoints[0], LEASE_KEY, LEASE_ID)


class AbandonedLease:
    """A lease that nobody renews, like that of a lock whose holder has died."""

    def __init__(self, endpoints: list[Endpoint]) -> None:
        self._endpoints, self._granted = endpoints, time.monotonic()
        self._expired: float | None = None
        self._is_gone = threading.Event()
        endpoints[0].call("/v3/lease/grant", {"ID": ABANDONED_ID, "TTL": ABANDONED_TTL_SECONDS}, TIMEOUT_SECONDS)
        put(endpoints[0], ABANDONED_KEY, ABANDONED_ID)
        repeat(self._check, 0.5, self._is_gone)

    def _check(self, number: int) -> None:
        endpoint = self._endpoints[number % len(self._endpoints)]
        if not endpoint.call("/v3/kv/range", {"key": encode(ABANDONED_KEY)}, 2).get("kvs"):
            self._expired = self._expired or time.monotonic()
            self._is_gone.set()

    def lifetime_seconds(self) -> float:
        """Waits up to three TTLs for the lease to expire, and returns for how long it has lived."""
        self._is_gone.wait(3 * ABANDONED_TTL_SECONDS)
        return (self._expired or time.monotonic()) - self._granted
