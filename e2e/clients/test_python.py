"""Runs a round of calls with each of three real Python clients. To validate these tests, set KELSON to an etcd binary."""

import base64
import json

import pytest

from e2e.lab.members import Member, loopback
from e2e.lab.tools import kelson, python_module

pytestmark = pytest.mark.long

TIMEOUT_SECONDS = 30


@pytest.fixture
def address(scratch):
    """The client address of a new member, which also listens on the Unix socket client.sock in the scratch directory."""
    identity = loopback("m1", other_client_urls=(f"unix://{scratch}/client.sock",))
    with Member(kelson(), identity, [identity], directory=scratch) as member:
        member.await_reads()
        yield identity.client_address


@pytest.fixture
def client(address):
    host, port = address.split(":")
    return python_module("etcd3gw").client(host=host, port=int(port), timeout=TIMEOUT_SECONDS)


def field(number: int, content: bytes) -> bytes:
    """Encodes a protobuf field of fewer than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


@pytest.mark.parametrize(
    ("target", "compression"),
    [("unix://{scratch}/client.sock", "NoCompression"), ("ipv4:{address},{address}", "NoCompression"), ("{address}", "Gzip")],
    ids=["unix-socket", "list-of-addresses", "gzip"],
)
def test_grpcio(target, compression, address, scratch):
    """Watches a key, writes it, reads it and deletes it."""
    grpc = python_module("grpc")
    key, value = field(1, b"grpcio"), b"v" * 100
    with grpc.insecure_channel(target.format(address=address, scratch=scratch), compression=grpc.Compression[compression]) as channel:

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


def test_etcd3gw(client):
    """Uses keys, transactions, a lease, a lock, a watch and the member list."""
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


def test_websocket_client(address, client):
    """Receives an event over WebSocket."""
    key = base64.b64encode(b"socket").decode()
    connection = python_module("websocket").create_connection(f"ws://{address}/v3/watch", timeout=TIMEOUT_SECONDS)
    connection.send(json.dumps({"create_request": {"key": key}}))
    assert json.loads(connection.recv())["result"]["created"]
    client.put("socket", "value")
    assert json.loads(connection.recv())["result"]["events"][0]["kv"]["key"] == key
    connection.close()
