"""Clients of the Kubernetes API. They run in the test's process, and connect from the network of one of the lab's hosts."""

import base64
import ctypes
import http.client
import json
import os
import secrets
import socket
import ssl
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count, pairwise
from typing import Any, Self

import yaml

from e2e.lab.hosts import Host
from e2e.lab.waiting import eventually

Json = dict[str, Any]
API_PORT = 6443
CLONE_NEWNET = 0x40000000
CONFIG_MAPS = "api/v1/namespaces/default/configmaps"


def _socket_on(host: Host) -> socket.socket:
    """Returns a TCP socket that belongs to the network namespace of `host`."""

    def create() -> socket.socket:
        with open(f"/proc/{host.pid}/ns/net", "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return socket.socket()

    # setns affects only the calling thread, so a thread of its own leaves the test where it is.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(create).result()


class Connection(http.client.HTTPConnection):
    """An HTTPS connection from `source`. The server's certificate must name `server_name`, or else `address`."""

    def __init__(self, source: Host, address: str, port: int, tls: ssl.SSLContext, timeout: float, server_name: str = "") -> None:
        super().__init__(address, port, timeout)
        self._source, self._tls, self._server_name = source, tls, server_name or address

    def connect(self) -> None:
        with _socket_on(self._source) as plain:
            plain.settimeout(self.timeout)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.connect((self.host, self.port))
            self.sock = self._tls.wrap_socket(plain, server_hostname=self._server_name)


class ApiError(Exception):
    """A request has failed. `status` is 0 if there was no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Api:
    """The API at `address`, with the credentials in the text `kubeconfig`. Paths have no leading slash. Any thread may call it."""

    def __init__(self, source: Host, address: str, kubeconfig: str) -> None:
        self._source, self._address = source, address
        config = yaml.safe_load(kubeconfig)
        authority, user = config["clusters"][0]["cluster"]["certificate-authority-data"], config["users"][0]["user"]
        self._tls = ssl.create_default_context(cadata=base64.b64decode(authority).decode())
        with tempfile.NamedTemporaryFile(buffering=0) as identity:
            identity.write(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
            self._tls.load_cert_chain(identity.name)

    def request(self, method: str, path: str, body: Json | None = None, timeout: float = 60) -> Json:
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        try:
            with closing(Connection(self._source, self._address, API_PORT, self._tls, timeout)) as connection:
                connection.request(method, f"/{path}", None if body is None else json.dumps(body), headers)
                response = connection.getresponse()
                text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(0, f"{method} {path}: {error!r}") from error
        if response.status >= 300:
            raise ApiError(response.status, f"{method} {path}: {text}")
        result: Json = json.loads(text)
        return result

    def get(self, path: str) -> Json | None:
        """Returns the object, or None if it does not exist."""
        try:
            return self.request("GET", path)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def items(self, path: str) -> list[Json]:
        return list(self.request("GET", path)["items"])

    def create(self, path: str, body: Json) -> Json:
        return self.request("POST", path, body)


class ApiWriter:
    """Creates four ConfigMaps a second for the duration of a `with` block, and records those that were acknowledged.

    Each write has a thread and a connection of its own, so a request that hangs does not make an outage look longer than it is.
    """

    def __init__(self, api: Api) -> None:
        self.acknowledged: dict[str, float] = {}
        """The `time.monotonic()` of each acknowledgement, by the name of the ConfigMap."""
        self._api, self._stopping, self._thread = api, threading.Event(), threading.Thread(target=self._write, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        try:
            self.wait_for_write()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def wait_for_write(self, timeout: float = 240) -> None:
        """Waits until one more write is acknowledged."""
        before = len(self.acknowledged)
        eventually("a write through the Kubernetes API", lambda: len(self.acknowledged) > before, timeout)

    def longest_gap(self, since: float | None = None) -> float:
        """Returns the longest time without an acknowledgement between `since`, which is a `time.monotonic()`, and now."""
        times = sorted(self.acknowledged.copy().values())
        start = times[0] if since is None else since
        return max(later - earlier for earlier, later in pairwise([start, *(one for one in times if one > start), time.monotonic()]))

    def lost(self) -> set[str]:
        """Returns the acknowledged ConfigMaps that are missing. The list names no resource version, so it is as new as the store."""
        expected = set(self.acknowledged.copy())
        listed = eventually("the ConfigMaps", lambda: self._api.request("GET", CONFIG_MAPS), interval=1, tolerate=ApiError)
        return expected - {item["metadata"]["name"] for item in listed["items"]}

    def _write(self) -> None:
        prefix = f"write-{secrets.token_hex(4)}"
        with ThreadPoolExecutor(32) as threads:
            for number in count():
                threads.submit(self._create, f"{prefix}-{number}")
                if self._stopping.wait(0.25):
                    return

    def _create(self, name: str) -> None:
        with suppress(ApiError):
            self._api.request("POST", CONFIG_MAPS, {"metadata": {"name": name}}, timeout=3)
            self.acknowledged[name] = time.monotonic()
