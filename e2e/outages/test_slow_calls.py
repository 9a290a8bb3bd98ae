"""One kind of system call on the database file is slow, while the WAL is as fast as ever.

A request may wait for a few of those calls. It must not wait for the hundreds that a checkpoint or a compaction makes, which happens if
the storage thread holds a lock across them that readers need. Such a wait also stops the main thread, and with it every other client.
"""

import base64
import os
import random
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from e2e.lab.members import Member, loopback
from e2e.lab.tools import kelson, require

KEYS = 12_000
DELAY_SECONDS = 0.02
# The longest wait of a request, in delayed calls.
CALLS_MAX = 200
RUN_SECONDS = 30
# Enough overwrites to make the database several times as large.
GROWTH_OVERWRITES_MAX = 2000


def encoded(data):
    return base64.b64encode(data).decode()


def key(number):
    return encoded(b"k%06d" % number)


def transact(member, **txn):
    return int(member.endpoint.call("/v3/kv/txn", txn, 60)["header"]["revision"])


def put(member, numbers):
    return transact(member, success=[{"request_put": {"key": key(number), "value": encoded(os.urandom(1200))}} for number in numbers])


def overwrite(member, chance):
    return put(member, chance.sample(range(KEYS), 100))


def compare_old_values(member, chance):
    """Makes apply read from the database, on the main thread."""
    compares = [{"key": key(number), "target": "VALUE", "result": "NOT_EQUAL", "value": "eA=="} for number in chance.sample(range(KEYS), 10)]
    transact(member, compare=compares, success=[{"request_put": {"key": encoded(b"compared")}}])


def put_another_key(member, _):
    member.endpoint.call("/v3/kv/put", {"key": encoded(b"other")}, 60)


def read_an_absent_key(member, _):
    member.endpoint.call("/v3/kv/range", {"key": encoded(b"absent"), "serializable": True}, 60)


def fragment(member):
    """Fills the database and frees scattered pages, so that few writes are adjacent. Returns a revision with history to compact."""
    chance = random.Random(1)
    for first in range(0, KEYS, 100):
        put(member, range(first, first + 100))
    revision = max(overwrite(member, chance) for _ in range(60))
    member.endpoint.call("/v3/kv/compaction", {"revision": revision, "physical": True}, 60)
    return max(overwrite(member, chance) for _ in range(40))


def longest_wait(request, pause, member, stop):
    chance, longest = random.Random(request.__name__), 0
    while not stop.wait(pause):
        began = time.monotonic()
        request(member, chance)
        longest = max(longest, time.monotonic() - began)
    return longest


def grow_until_delayed(member, trace):
    """The database file grows by doubling, so on a slow machine the load alone may never make the member call ftruncate."""
    chance = random.Random(2)
    for _ in range(GROWTH_OVERWRITES_MAX):
        if "DELAYED" in trace.read_text():
            return
        overwrite(member, chance)


@contextmanager
def delayed(member, calls, trace):
    """Delays `calls` on the database of a running member. The member's start is not delayed, because it reads the whole file."""
    command = ["strace", "-qq", "-f", "-o", trace, "-P", member.data / "member/snap/db", "-e", f"trace={calls}"]
    command += ["-e", f"inject={calls}:delay_enter={int(DELAY_SECONDS * 1e6)}", "-p", str(member.pid)]
    with subprocess.Popen(command) as strace:
        try:
            yield
        finally:
            strace.terminate()
    assert "DELAYED" in trace.read_text(), "the member never made this call"


@pytest.mark.release
@pytest.mark.parametrize("calls", ["pwrite64", "pread64", "fdatasync,fsync", "sync_file_range", "ftruncate", "fallocate"])
def test_no_client_waits_for_a_batch_of_slow_calls(calls, scratch):
    require("strace")
    identity, stop = loopback("m"), threading.Event()
    with Member(kelson(), identity, [identity], directory=scratch) as member, ThreadPoolExecutor() as pool:
        member.await_reads()
        revision = fragment(member)
        # The restart empties the member's caches.
        member.stop(signal.SIGTERM)
        member.start()
        member.await_reads()
        with delayed(member, calls, scratch / "trace"):
            load = [pool.submit(longest_wait, request, pause, member, stop) for request, pause in [(overwrite, 0.2), (compare_old_values, 0.01)]]
            others = [pool.submit(longest_wait, request, 0.01, member, stop) for request in [put_another_key, read_an_absent_key]]
            try:
                time.sleep(RUN_SECONDS / 4)
                member.endpoint.call("/v3/kv/compaction", {"revision": revision}, 60)
                time.sleep(RUN_SECONDS * 3 / 4)
                grow_until_delayed(member, scratch / "trace")
            finally:
                stop.set()
            waits = [future.result() for future in others + load]
    print(f"the longest waits of a put, a read, the overwrites and the comparisons: {[round(wait, 2) for wait in waits]} s")
    assert max(waits[: len(others)]) < CALLS_MAX * DELAY_SECONDS
