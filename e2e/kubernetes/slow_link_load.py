"""The clients of slow-link.sh: one burst of large Secrets, amid lists and small writes that go on until a file appears.

Prints a line when a call is answered: its kind, the object's name, the HTTP status (0 for none), and the times of its
start and end in milliseconds since 1970. The bodies of failures go to standard error.
"""

import argparse
import http.client
import itertools
import json
import os
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from pathlib import Path

WRITTEN = "/api/v1/namespaces/written"
LISTED = "/api/v1/namespaces/listed"

# The apiserver gives up on a write after 34 s whatever its flags, and a busy machine can exceed that.
# Only such a write is tried again.
ATTEMPTS = 3

# The lists begin first, so that their responses are under way when the burst occupies the apiserver.
HEAD_START_SECONDS = 2

PROTOBUF_MAGIC = b"k8s\0"
PRINTING = threading.Lock()


def field(number: int, content: bytes) -> bytes:
    """Encodes a length-delimited field of protobuf."""
    head, length = [number << 3 | 2], len(content)
    while length >= 0x80:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + content


class Load:
    """Calls to one apiserver."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.value = os.urandom(options.bytes)
        # The apiserver makes its own certificate at its start.
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname = False
        self.tls.verify_mode = ssl.CERT_NONE

    def connect(self) -> http.client.HTTPSConnection:
        connection = http.client.HTTPSConnection("127.0.0.1", self.options.port, timeout=200, context=self.tls)
        connection.connect()
        return connection

    def call(self, connection: http.client.HTTPSConnection, kind: str, name: str, path: str, body: bytes | None) -> int:
        """Creates `body`, or lists without one. Asks for metadata only: the values have to cross just the slow link."""
        shape = "PartialObjectMetadata" if body else "PartialObjectMetadataList"
        is_protobuf = body is not None and body.startswith(PROTOBUF_MAGIC)
        headers = {
            "Authorization": f"Bearer {self.options.token}",
            "Content-Type": "application/vnd.kubernetes.protobuf" if is_protobuf else "application/json",
            "Accept": f"application/json;as={shape};g=meta.k8s.io;v=v1",
        }
        start = time.time()
        try:
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            status, answer = response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            status, answer = 0, repr(error).encode()
        if status == HTTPStatus.OK and len(json.loads(answer)["items"]) != self.options.listed:
            status, answer = 0, b"the list is incomplete"
        with PRINTING:
            print(kind, name, status, int(start * 1000), int(time.time() * 1000), flush=True)
            if status not in (HTTPStatus.OK, HTTPStatus.CREATED):
                print(kind, name, status, *answer[:300].decode(errors="replace").split(), file=sys.stderr)
        return status

    def create(self, connection: http.client.HTTPSConnection, kind: str, name: str, path: str, body: bytes) -> None:
        for _ in range(ATTEMPTS):
            if self.call(connection, kind, name, path, body) != HTTPStatus.GATEWAY_TIMEOUT:
                return

    def secret(self, name: str) -> bytes:
        """In protobuf, because the apiserver would spend seconds of its time limit on decoding the burst from JSON."""
        kind = field(1, b"v1") + field(2, b"Secret")
        metadata = field(1, name.encode())
        data = field(1, b"value") + field(2, self.value)
        return PROTOBUF_MAGIC + field(1, kind) + field(2, field(1, metadata) + field(2, data))

    def until_stopped(self) -> Iterator[int]:
        return itertools.takewhile(lambda _: not self.options.stop.exists(), itertools.count())

    def seed(self) -> None:
        connection = self.connect()
        for number in range(self.options.listed):
            name = f"listed-{number}"
            self.create(connection, "seed", name, f"{LISTED}/secrets", self.secret(name))

    def write_large(self, name: str, together: threading.Barrier) -> None:
        connection, body = self.connect(), self.secret(name)
        together.wait(timeout=120)
        self.create(connection, "secrets", name, f"{WRITTEN}/secrets", body)

    def write_small(self, resource: str, fields: dict[str, object]) -> None:
        connection = self.connect()
        for number in self.until_stopped():
            name = f"small-{number}"
            body = json.dumps({"metadata": {"name": name}, **fields}).encode()
            self.create(connection, resource, name, f"{WRITTEN}/{resource}", body)
            time.sleep(0.2)

    def read_lists(self) -> None:
        """A list at an exact version is read from the store, unless the watch cache keeps old states."""
        connection = self.connect()
        path = f"{LISTED}/secrets?resourceVersionMatch=Exact&resourceVersion={self.options.version}"
        for _ in self.until_stopped():
            if self.call(connection, "list", "-", path, None) != HTTPStatus.OK:
                time.sleep(1)

    def run(self) -> None:
        together = threading.Barrier(self.options.large, action=partial(time.sleep, HEAD_START_SECONDS))
        subject = {"kind": "ConfigMap", "namespace": "written", "name": "small-0"}
        clients: list[Callable[[], None]] = [
            partial(self.write_small, "configmaps", {"data": {"key": "value"}}),
            partial(self.write_small, "events", {"involvedObject": subject, "reason": "Written"}),
            *[self.read_lists] * self.options.listers,
            *[partial(self.write_large, f"large-{number}", together) for number in range(self.options.large)],
        ]
        with ThreadPoolExecutor(len(clients)) as threads:
            for client in [threads.submit(client) for client in clients]:
                client.result()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["seed", "run"], help="create the Secrets that are listed, or run the load")
    parser.add_argument("--port", type=int, required=True, help="the apiserver's, on 127.0.0.1")
    parser.add_argument("--token", required=True)
    parser.add_argument("--bytes", type=int, required=True, help="size of a Secret")
    parser.add_argument("--listed", type=int, required=True, help="Secrets in a list")
    parser.add_argument("--large", type=int, required=True, help="Secrets in the burst")
    parser.add_argument("--listers", type=int, required=True, help="lists at a time")
    parser.add_argument("--stop", type=Path, required=True, help="the file that ends the load")
    parser.add_argument("--version", help="the resource version at which to list")
    options = parser.parse_args()
    load = Load(options)
    if options.action == "seed":
        load.seed()
    else:
        load.run()


if __name__ == "__main__":
    main()
