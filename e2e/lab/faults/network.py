"""A member's host: a network namespace with a direct link to the clients, and a TUN device towards its peers."""

import ctypes
import fcntl
import os
import struct
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar

from e2e.lab.processes import command

Result = TypeVar("Result")

# The address of the clients and the name server, in the sandbox's own network namespace.
HUB_ADDRESS = "10.77.0.1"

# From <linux/sched.h> and <linux/if_tun.h>.
CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 0x0001, 0x1000


def ip(*lines: str) -> None:
    command("ip", "-batch", "-", stdin="\n".join(lines) + "\n")


class Host:
    """A thread owns the namespace, and the processes that it starts inherit it."""

    def __init__(self, number: int) -> None:
        self.name = f"m{number}.outages.test"
        self.client_address = f"10.77.0.{10 + number}"
        self.peer_address = f"10.78.0.{10 + number}"
        self._thread = ThreadPoolExecutor(1)
        self.tun = self.call(self._create_namespace)
        ip(
            "link set lo up",
            f"link add m{number} type veth peer name clients netns {self.call(threading.get_native_id)}",
            f"address add {HUB_ADDRESS} peer {self.client_address} dev m{number}",
            f"link set m{number} up",
        )
        self.call(self._configure)

    def call(self, function: Callable[[], Result]) -> Result:
        """Calls a function on this host's thread."""
        return self._thread.submit(function).result()

    @staticmethod
    def _create_namespace() -> int:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        tun = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"peers", IFF_TUN | IFF_NO_PI))
        return tun

    def _configure(self) -> None:
        ip(
            "link set lo up",
            f"address add {self.client_address} peer {HUB_ADDRESS} dev clients",
            "link set clients up",
            f"address add {self.peer_address}/24 dev peers",
            "link set peers up",
        )


def bridge(hosts: list[Host]) -> None:
    """Moves the peer addresses from the TUN devices to a bridge, which costs far less CPU time than the router."""
    ip("link add peers up type bridge")
    for number, host in enumerate(hosts):
        ip(f"link add port{number} up master peers type veth peer name bridged netns {host.call(threading.get_native_id)}")
        host.call(partial(ip, "address flush dev peers", f"address add {host.peer_address}/24 dev bridged", "link set bridged up"))


def set_bridged(number: int, is_bridged: bool) -> None:
    """Plugs a host into the bridge, or cuts it off from its peers. Its link stays up, and its clients still reach it."""
    ip(f"link set port{number} {'master peers' if is_bridged else 'nomaster'}")
