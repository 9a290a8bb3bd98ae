#!/usr/bin/env python3
"""Runs a round of calls with real Python clients against a new member of Kelson or etcd.

Usage: python_clients.py BINARY
Needs: pip install etcd3gw grpcio websocket-client
"""

import base64
import contextlib
import json
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from importlib.metadata import version

import etcd3gw
import grpc
import websocket

TIMEOUT_SECONDS = 30


def free_port() -> int:
    """Returns a loopback port that was free a moment ago."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def member(binary: str) -> Iterator[tuple[int, str]]:
    """Runs a member, and yields its client port and the path of its Unix socket."""
    port, peer = free_port(), f"http://127.0.0.1:{free_port()}"
    with tempfile.TemporaryDirectory() as directory:
        path = f"{directory}/client.sock"
        flags = [
            f"--data-dir={directory}/data",
            f"--listen-client-urls=http://127.0.0.1:{port},unix://{path}",
            f"--advertise-client-urls=http://127.0.0.1:{port}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
            "--log-level=error",
        ]
        with subprocess.Popen([binary, *flags]) as process:
            try:
                with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
                    grpc.channel_ready_future(channel).result(TIMEOUT_SECONDS)
                yield port, path
            finally:
                process.kill()


def field(number: int, content: bytes) -> bytes:
    """Encodes a protobuf field of fewer than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


def grpcio_round(target: str, compression: grpc.Compression) -> None:
    """Watches a key, writes it, reads it and deletes it."""
    key, value = field(1, b"grpcio"), b"v" * 100
    with grpc.insecure_channel(target, compression=compression) as channel:

        def call(method: str, request: bytes) -> bytes:
            return channel.unary_unary(f"/etcdserverpb.KV/{method}")(request, timeout=TIMEOUT_SECONDS)

        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([field(1, key)]), timeout=TIMEOUT_SECONDS)
        next(watch)
        call("Put", key + field(2, value))
        assert value in next(watch)
        # Each deadline adds an entry to the HPACK table, so this evicts the authority several times.
        for _ in range(300):
            assert value in call("Range", key)
        call("DeleteRange", key)
        assert value not in call("Range", key)
        watch.cancel()


def etcd3gw_round(port: int) -> None:
    """Uses keys, transactions, a lease, a lock, a watch and the member list."""
    client = etcd3gw.client(host="127.0.0.1", port=port, timeout=TIMEOUT_SECONDS)
    assert client.status()["version"].startswith("3.")
    assert len(client.members()) == 1
    assert client.create("a/1", "one")
    assert not client.create("a/1", "again")
    assert client.replace("a/1", "one", "two")
    assert client.get("a/1") == [b"two"]

    lease = client.lease(ttl=60)
    client.put("a/2", "x" * 200_000, lease=lease)
    assert lease.refresh() == 60
    assert 0 < lease.ttl() <= 60
    assert lease.keys() == [b"a/2"]
    assert [len(value) for value, _ in client.get_prefix("a/")] == [3, 200_000]
    assert lease.revoke()

    events, cancel = client.watch_prefix("a/", start_revision=1)
    seen = [(event.get("type", "PUT"), event["kv"]["key"]) for event in (next(events) for _ in range(4))]
    assert seen == [("PUT", b"a/1"), ("PUT", b"a/1"), ("PUT", b"a/2"), ("DELETE", b"a/2")], seen
    cancel()

    with client.lock("lock", ttl=60) as lock:
        assert lock.is_acquired()
        assert not client.lock("lock", ttl=60).acquire()
    assert client.delete_prefix("a/")
    assert client.get("a/1") == []


def websocket_round(port: int) -> None:
    """Receives an event over WebSocket."""
    key = base64.b64encode(b"socket").decode()
    connection = websocket.create_connection(f"ws://127.0.0.1:{port}/v3/watch", timeout=TIMEOUT_SECONDS)
    connection.send(json.dumps({"create_request": {"key": key}}))
    assert json.loads(connection.recv())["result"]["created"]
    etcd3gw.client(host="127.0.0.1", port=port).put("socket", "value")
    assert json.loads(connection.recv())["result"]["events"][0]["kv"]["key"] == key
    connection.close()


def main() -> None:
    """Runs all rounds, and prints a line for each one that passes."""
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with member(sys.argv[1]) as (port, path):
        for name, target, compression in [
            ("a Unix socket", f"unix://{path}", grpc.Compression.NoCompression),
            ("a list of addresses", f"ipv4:127.0.0.1:{port},127.0.0.1:{port}", grpc.Compression.NoCompression),
            ("gzip", f"127.0.0.1:{port}", grpc.Compression.Gzip),
        ]:
            grpcio_round(target, compression)
            print(f"ok: grpcio {version('grpcio')} with {name}")
        etcd3gw_round(port)
        print(f"ok: etcd3gw {version('etcd3gw')}")
        websocket_round(port)
        print(f"ok: websocket-client {version('websocket-client')}")


if __name__ == "__main__":
    main()
