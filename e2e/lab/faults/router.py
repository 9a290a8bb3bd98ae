"""The network between peers. It delays and drops IP packets, so handshakes and retransmissions cost what they really do.

It needs no netem in the kernel. Clients' packets do not pass through it.
"""

import heapq
import itertools
import os
import random
import select
import socket
import time

from e2e.lab.faults.network import Host
from e2e.lab.sandbox import background

TCP_SYN, TCP_ACK = 0x02, 0x10
# The largest packet that a member with a wrong MTU gets through.
SMALL_PACKET_BYTES = 1400
# A narrow link drops packets that would have to queue for longer.
NARROW_BYTES_PER_SECOND, NARROW_QUEUE_SECONDS = 60_000, 0.2


def is_dial(packet: bytes) -> bool:
    """Whether an IPv4 packet opens a TCP connection."""
    tcp = (packet[0] & 0x0F) * 4
    return packet[9] == socket.IPPROTO_TCP and packet[tcp + 13] & (TCP_SYN | TCP_ACK) == TCP_SYN


class Router:
    """Assigning to a public attribute takes effect with the next packet."""

    def __init__(self, hosts: list[Host]) -> None:
        self.round_trip_seconds = 0.0
        self.loss = 0.0
        # Members whose round trips take longer by this many seconds.
        self.distant: dict[int, float] = {}
        # Pairs of a sender and a receiver.
        self.cut: set[tuple[int, int]] = set()
        # Members that receive no new connections.
        self.undialable: set[int] = set()
        # Members whose large packets are dropped.
        self.wrong_mtu: set[int] = set()
        # Members that receive through a narrow link, and until when that link is busy.
        self.narrow: dict[int, float] = {}
        # The longest time by which this thread woke late, which shows an overloaded machine.
        self.lag_seconds = 0.0
        self._tuns = [host.tun for host in hosts]
        self._members = {socket.inet_aton(host.peer_address): member for member, host in enumerate(hosts)}
        # A heap by time of arrival, and then by order of sending. TCP's windows bound it.
        self._in_flight: list[tuple[float, int, int, bytes]] = []
        self._numbers = itertools.count()
        background(self._forward)

    def heal(self) -> None:
        self.round_trip_seconds, self.loss, self.cut, self.undialable = 0, 0, set(), set()
        self.wrong_mtu, self.narrow, self.distant = set(), {}, {}

    def _forward(self) -> None:
        while True:
            now = time.monotonic()
            timeout = max(0, self._in_flight[0][0] - now) if self._in_flight else 0.1
            readable, _, _ = select.select(self._tuns, [], [], timeout)
            self.lag_seconds = max(self.lag_seconds, time.monotonic() - now - timeout)
            for tun in readable:
                self._accept(self._tuns.index(tun), os.read(tun, 65536))
            while self._in_flight and self._in_flight[0][0] <= time.monotonic():
                _, _, receiver, packet = heapq.heappop(self._in_flight)
                os.write(self._tuns[receiver], packet)

    def _accept(self, sender: int, packet: bytes) -> None:
        receiver = self._members.get(packet[16:20]) if packet[0] >> 4 == 4 else None
        if receiver is None or (sender, receiver) in self.cut or random.random() < self.loss:
            return
        if receiver in self.undialable and is_dial(packet):
            return
        if sender in self.wrong_mtu and len(packet) > SMALL_PACKET_BYTES:
            return
        sent, narrow = time.monotonic(), self.narrow
        if receiver in narrow:
            if narrow[receiver] > sent + NARROW_QUEUE_SECONDS:
                return
            sent = narrow[receiver] = max(sent, narrow[receiver]) + len(packet) / NARROW_BYTES_PER_SECOND
        round_trip = self.round_trip_seconds + self.distant.get(sender, 0) + self.distant.get(receiver, 0)
        heapq.heappush(self._in_flight, (sent + round_trip / 2, next(self._numbers), receiver, packet))
