#!/usr/bin/env python3
"""Measures how long a client cannot write during `kelson cluster adopt` and `leave`, and during a restart of etcd.

Three members run as kubespray sets them up, on the machines of e2e/lab/lab.py. They hold random values of 1 KiB.
It needs root, ip, sshd, sudo and Go.
"""

import argparse
import base64
import http.client
import json
import os
import ssl
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "server/tests/manual"))

import lab  # type: ignore[import-not-found]
from layouts import Kubespray  # type: ignore[import-not-found]
from managed import build_go_clients  # type: ignore[import-not-found]

MIB = 1 << 20
VALUE_BYTES = 1024
PUTS_PER_REQUEST = 128
FILLERS = 4


def fill(address: str, mebibytes: int, prefix: int) -> None:
    """Puts keys through etcd's JSON gateway until its database has `mebibytes`."""
    context = ssl.create_default_context(cafile="ca.crt")
    context.verify_flags = ssl.VERIFY_DEFAULT
    context.load_cert_chain("root.crt", "root.key")
    connection = http.client.HTTPSConnection(address, 2379, context=context)

    def call(path: str, request: object) -> dict[str, str]:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        response: dict[str, str] = json.load(connection.getresponse())
        return response

    def put(number: int) -> dict[str, dict[str, str]]:
        pair = {"key": f"/fill/{prefix}/{number:09}".encode(), "value": os.urandom(VALUE_BYTES)}
        return {"requestPut": {name: base64.b64encode(part).decode() for name, part in pair.items()}}

    count = 0
    while int(call("maintenance/status", {})["dbSize"]) < mebibytes * MIB:
        call("kv/txn", {"success": [put(number) for number in range(count, count + PUTS_PER_REQUEST)]})
        count += PUTS_PER_REQUEST


def measure(mebibytes: int) -> None:
    lab.TIMEOUT_SECONDS = 3600
    layout = Kubespray(quota_backend_bytes=8 << 30)
    lab.shell("ip address add 10.0.0.254/24 dev bridge0")
    with ThreadPoolExecutor(FILLERS) as pool:
        list(pool.map(lambda prefix: fill(layout.members[0].address, mebibytes, prefix), range(FILLERS)))

    def restart_etcd() -> None:
        """Kills etcd, which would otherwise wait for its watches to end."""
        script = "systemctl stop --no-block etcd; systemctl kill --signal=KILL etcd; systemctl stop etcd; systemctl start etcd"
        with ThreadPoolExecutor(len(layout.members)) as pool:
            list(pool.map(lambda machine: machine.run(script), layout.members))

    events: dict[str, Callable[[], object]] = {
        "a restart of etcd": restart_etcd,
        "adopt": lambda: layout.run(layout.adopt),
        "leave": lambda: layout.run("kelson cluster leave prod --yes"),
    }
    results = []
    for name, event in events.items():
        os.sync()
        with layout.application("-probe") as summary:
            event()
        results.append(f"{mebibytes} MiB, {name}: {summary[0]}")
    print("\n".join(results))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kelson", type=Path, default="target/release/kelson")
    parser.add_argument("--etcd-dir", type=Path, default="target/peers", help="has etcd")
    parser.add_argument("--mib", type=int, default=2048, help="size of etcd's database")
    options = parser.parse_args()
    if os.getpid() == 1:
        return measure(options.mib)
    os.environ.update(KELSON=str(options.kelson), KELSON_ETCD_DIR=str(options.etcd_dir))
    with tempfile.TemporaryDirectory() as scratch:
        build_go_clients(scratch)
        sys.exit(0 if lab.run_isolated(f"--mib={options.mib}") else 1)


if __name__ == "__main__":
    main()
