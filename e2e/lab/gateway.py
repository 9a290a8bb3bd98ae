"""JSON over HTTP/1.1, as the gateways of both servers and kube-apiserver speak it."""

import http.client
import json
import ssl
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Self
from urllib.parse import urlsplit

from e2e.lab.waiting import TimedOut, eventually

Json = dict[str, Any]


class CallError(Exception):
    """A call failed or timed out. It may still take effect."""


class Endpoint:
    """One server. Any number of threads may call it; each call has a connection to itself, and leaves it for a later one."""

    def __init__(self, connect: Callable[[], http.client.HTTPConnection], headers: dict[str, str] | None = None) -> None:
        self._connect = connect
        self._headers = {"Content-Type": "application/json", **(headers or {})}
        self._idle: deque[http.client.HTTPConnection] = deque()

    @classmethod
    def at(cls, url: str, tls: ssl.SSLContext | None = None, headers: dict[str, str] | None = None) -> Self:
        """Returns the endpoint at an http or https URL."""
        parts = urlsplit(url)
        if parts.scheme == "https":
            return cls(partial(http.client.HTTPSConnection, parts.netloc, context=tls), headers)
        return cls(partial(http.client.HTTPConnection, parts.netloc), headers)

    def open_connections(self, count: int) -> None:
        """Replaces the idle connections by `count` new ones, so that so many concurrent calls need no handshake."""
        while self._idle:
            self._idle.pop().close()
        for _ in range(count):
            self._idle.append(self._connect())
            self._idle[-1].connect()

    def call(self, path: str, body: Json | None, timeout_seconds: float) -> Json:
        """Posts `body`, or gets `path` if there is none."""
        text = self.call_for_text(path, body, timeout_seconds)
        try:
            answer: Json = json.loads(text)
        except ValueError as error:
            raise CallError(f"{path}: not JSON: {text[:200]!r}") from error
        return answer

    def call_for_text(self, path: str, body: Json | None, timeout_seconds: float, method: str | None = None) -> str:
        """As `call`, for a response of any format, and optionally with another method."""
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._connect()
        connection.timeout = timeout_seconds
        try:
            if connection.sock:
                connection.sock.settimeout(timeout_seconds)
            usual, content = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
            connection.request(method or usual, path, content, self._headers)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise CallError(f"{path}: {error!r}") from error
        self._idle.append(connection)
        if response.status >= 300:
            raise CallError(f"{path}: {response.status} {' '.join(text.split())[:200]}")
        return text


def retry[Result](function: Callable[[], Result], seconds: float) -> Result:
    """Calls a function until it raises no `CallError`, and raises the last one after `seconds`."""
    try:
        # The list makes every result true.
        return eventually("a successful call", lambda: [function()], seconds, tolerate=CallError)[0]
    except TimedOut as timeout:
        raise CallError(str(timeout.__cause__)) from timeout
