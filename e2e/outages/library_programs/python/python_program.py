"""The programs on grpcio, on grpclib, and on the JSON gateway over HTTP/2. library_clients.py describes what a program does.

The arguments are the library's name, a descriptor set of etcd's API, and the clients.
"""

# Only the suite installs the libraries.
# mypy: disable-error-code="import-not-found, import-untyped"

import asyncio
import base64
import itertools
import json
import ssl
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Protocol

import grpc
import httpx
from google.protobuf import descriptor_pb2, json_format, message_factory
from grpclib.client import Channel
from grpclib.config import Configuration
from grpclib.const import Cardinality

Json = dict[str, Any]

INTERVAL_SECONDS, DEADLINE_SECONDS = 0.5, 5
LEASE_TTL_SECONDS, RENEWAL_SECONDS = 10, 2
# With 2 s, every sixth call would be a renewal, so round robin would send each retry to the same one of three members.
RENEWAL_DEADLINE_SECONDS = 1.5
KEEPALIVE_SECONDS, KEEPALIVE_TIMEOUT_SECONDS = 10, 3
MESSAGES = message_factory.GetMessages(descriptor_pb2.FileDescriptorSet.FromString(Path(sys.argv[2]).read_bytes()).file)


class Method:
    """One RPC of etcd's API."""

    def __init__(self, service: str, name: str, gateway_path: str) -> None:
        self.grpc_path, self.gateway_path = f"/etcdserverpb.{service}/{name}", gateway_path
        self.request, self.response = MESSAGES[f"etcdserverpb.{name}Request"], MESSAGES[f"etcdserverpb.{name}Response"]

    def message(self, request: Json) -> Any:
        return json_format.ParseDict(request, self.request())


PUT, RANGE = Method("KV", "Put", "/v3/kv/put"), Method("KV", "Range", "/v3/kv/range")
GRANT, RENEW = Method("Lease", "LeaseGrant", "/v3/lease/grant"), Method("Lease", "LeaseKeepAlive", "/v3/lease/keepalive")
WATCH = Method("Watch", "Watch", "/v3/watch")


class Library(Protocol):
    """One client of a library. Messages have the gateway's format."""

    async def call(self, method: Method, request: Json, seconds: float) -> Json:
        """Sends one request, and returns its response. Raises if that takes longer than `seconds`."""

    async def watch(self, request: Json, on_event: Callable[[], None]) -> None:
        """Returns or raises when the stream ends."""


class Grpcio:
    def __init__(self, endpoints: list[str], has_keepalives: bool) -> None:
        options: dict[str, int | str] = {"grpc.lb_policy_name": "round_robin"} if len(endpoints) > 1 else {}
        if has_keepalives:
            options["grpc.keepalive_time_ms"] = KEEPALIVE_SECONDS * 1000
            options["grpc.keepalive_timeout_ms"] = options["grpc.http2.ping_timeout_ms"] = KEEPALIVE_TIMEOUT_SECONDS * 1000
            options["grpc.http2.max_pings_without_data"] = 0
        self._channel = grpc.aio.insecure_channel(f"ipv4:{','.join(endpoints)}", list(options.items()))

    async def call(self, method: Method, request: Json, seconds: float) -> Json:
        stub = self._channel.unary_unary(method.grpc_path, method.request.SerializeToString, method.response.FromString)
        return dict(json_format.MessageToDict(await stub(method.message(request), timeout=seconds)))

    async def watch(self, request: Json, on_event: Callable[[], None]) -> None:
        stream = self._channel.stream_stream(WATCH.grpc_path, WATCH.request.SerializeToString, WATCH.response.FromString)()
        await stream.write(WATCH.message(request))
        async for response in stream:
            if response.events:
                on_event()


class Grpclib:
    def __init__(self, endpoints: list[str], has_keepalives: bool) -> None:
        host, port = endpoints[0].split(":")
        keepalives = Configuration(
            _keepalive_time=KEEPALIVE_SECONDS,
            _keepalive_timeout=KEEPALIVE_TIMEOUT_SECONDS,
            _http2_max_pings_without_data=0,
            _http2_min_sent_ping_interval_without_data=1,
        )
        self._channel = Channel(host, int(port), config=keepalives if has_keepalives else None)

    async def call(self, method: Method, request: Json, seconds: float) -> Json:
        async with self._channel.request(method.grpc_path, Cardinality.UNARY_UNARY, method.request, method.response, timeout=seconds) as stream:
            await stream.send_message(method.message(request), end=True)
            response = await stream.recv_message()
        return dict(json_format.MessageToDict(response))

    async def watch(self, request: Json, on_event: Callable[[], None]) -> None:
        async with self._channel.request(WATCH.grpc_path, Cardinality.STREAM_STREAM, WATCH.request, WATCH.response) as stream:
            await stream.send_message(WATCH.message(request))
            async for response in stream:
                if response.events:
                    on_event()


class Gateway:
    """httpx, which sends no pings. The connections use TLS, because etcd takes all plaintext HTTP/2 for gRPC."""

    def __init__(self, endpoints: list[str], _has_keepalives: bool) -> None:
        trust = ssl.create_default_context(cafile="pki/ca.crt")
        # The watch has its own connection. httpx lets one stream read at a time, so a quiet stream can delay the others.
        self._calls, self._watches = (
            httpx.AsyncClient(base_url=f"https://{endpoints[0]}", http1=False, http2=True, verify=trust, timeout=None) for _ in range(2)
        )

    async def call(self, method: Method, request: Json, seconds: float) -> Json:
        response = await asyncio.wait_for(self._calls.post(method.gateway_path, json=request), seconds)
        return dict(response.raise_for_status().json())

    async def watch(self, request: Json, on_event: Callable[[], None]) -> None:
        async with self._watches.stream("POST", WATCH.gateway_path, json=request) as response:
            async for line in response.aiter_lines():
                if json.loads(line)["result"].get("events"):
                    on_event()


def key(text: str) -> Json:
    return {"key": base64.b64encode(text.encode()).decode()}


class Client:
    def __init__(self, name: str, library: Library) -> None:
        self._name, self._library = name, library
        self._lease: str | None = None

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._repeat(self._watch, "watch-ended"))
            tasks.create_task(self._repeat(self._hold_lease, "note"))
            for number in itertools.count():
                tasks.create_task(self._attempt(self._request(number), "failed"))
                await asyncio.sleep(INTERVAL_SECONDS)

    def _report(self, kind: str, detail: str = "") -> None:
        print(self._name, kind, *detail.split(), flush=True)

    async def _attempt(self, work: Awaitable[None], error_kind: str) -> None:
        try:
            await work
        except Exception as error:  # noqa: BLE001 (the libraries' errors have no other common base)
            self._report(error_kind, repr(error))

    async def _repeat(self, work: Callable[[], Awaitable[None]], error_kind: str) -> None:
        while True:
            await self._attempt(work(), error_kind)
            await asyncio.sleep(INTERVAL_SECONDS)

    async def _request(self, number: int) -> None:
        await self._library.call(RANGE if number % 3 == 0 else PUT, key(f"puts/{self._name}/{number}"), DEADLINE_SECONDS)
        self._report("served")

    async def _watch(self) -> None:
        await self._library.watch({"create_request": key("tick")}, lambda: self._report("event"))
        self._report("watch-ended")

    async def _hold_lease(self) -> None:
        """Each renewal is a stream of its own."""
        if self._lease is None:
            lease = (await self._library.call(GRANT, {"TTL": LEASE_TTL_SECONDS}, DEADLINE_SECONDS))["ID"]
            await self._library.call(PUT, {**key(f"leases/{self._name}"), "lease": lease}, DEADLINE_SECONDS)
            self._lease = lease
        while True:
            await self._library.call(RENEW, {"ID": self._lease}, RENEWAL_DEADLINE_SECONDS)
            self._report("renewed")
            await asyncio.sleep(RENEWAL_SECONDS)


async def main() -> None:
    libraries: dict[str, Callable[[list[str], bool], Library]] = {"grpcio": Grpcio, "grpclib": Grpclib, "gateway": Gateway}
    async with asyncio.TaskGroup() as tasks:
        for argument in sys.argv[3:]:
            name, keepalives, *endpoints = argument.split(",")
            tasks.create_task(Client(name, libraries[sys.argv[1]](endpoints, keepalives == "on")).run())


if __name__ == "__main__":
    asyncio.run(main())
