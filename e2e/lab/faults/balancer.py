"""One address for all members, like a Kubernetes Service whose probes have not failed yet: it passes TCP connections on, and ends none."""

import contextlib
import socket
from collections.abc import Iterator
from functools import partial

from e2e.lab.faults.network import HUB_ADDRESS
from e2e.lab.sandbox import background

CHUNK_BYTES = 65536


def balance(port: int, addresses: Iterator[str]) -> None:
    """Listens on `HUB_ADDRESS` until the sandbox ends, and passes each new connection to the same port of the next of `addresses`."""
    listener = socket.create_server((HUB_ADDRESS, port))

    def accept() -> None:
        for address in addresses:
            background(partial(relay, listener.accept()[0], (address, port)))

    background(accept)


def relay(client: socket.socket, target: tuple[str, int]) -> None:
    with client, contextlib.suppress(OSError), socket.create_connection(target) as member:
        background(partial(_copy, member, client))
        _copy(client, member)


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while chunk := source.recv(CHUNK_BYTES):
            sink.sendall(chunk)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)
