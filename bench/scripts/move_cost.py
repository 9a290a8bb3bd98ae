#!/usr/bin/env python3
"""Measures how long a client cannot write during `kelson cluster adopt` and `leave`, and during a restart of etcd.

Three members run as kubespray sets them up, on hosts of e2e/lab with the real systemd. They hold random values of 1 KiB.
It needs root, Go, and the programs that e2e/install installs.
"""

import argparse
import base64
import http.client
import json
import os
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from e2e.lab import hosts
from e2e.migration.layouts import Kubespray

MIB = 1 << 20
VALUE_BYTES = 1024
PUTS_PER_REQUEST = 128
FILLERS = 4


def fill(address: str, pki: Path, mebibytes: int, prefix: int) -> None:
    """Puts keys through etcd's JSON gateway until its database has `mebibytes`."""
    context = ssl.create_default_context(cafile=pki / "ca.crt")
    context.verify_flags = ssl.VERIFY_DEFAULT
    context.load_cert_chain(pki / "root.crt", pki / "root.key")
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


def measure(lab: hosts.Lab, mebibytes: int) -> None:
    layout = Kubespray(lab, quota_backend_bytes=8 << 30)
    # Only a process in the lab's network can reach etcd.
    filler = lab.command(sys.executable, Path(__file__).resolve(), f"--mib={mebibytes}", "--fill", layout.members[0].address, layout.pki)
    subprocess.run(filler, check=True)

    def restart_etcd() -> None:
        """Kills etcd, which would otherwise wait for its watches to end."""
        script = "systemctl stop --no-block etcd; systemctl kill --signal=KILL etcd || true; systemctl stop etcd; systemctl start etcd"
        with ThreadPoolExecutor(len(layout.members)) as pool:
            list(pool.map(lambda host: host.run(script), layout.members))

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
    parser.add_argument("--fill", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.fill:
        address, pki = options.fill
        with ThreadPoolExecutor(FILLERS) as pool:
            list(pool.map(lambda prefix: fill(address, Path(pki), options.mib, prefix), range(FILLERS)))
        return
    os.environ.update(KELSON=str(options.kelson), KELSON_ETCD_DIR=str(options.etcd_dir))
    hosts.COMMAND_TIMEOUT_SECONDS = 3600
    with tempfile.TemporaryDirectory(prefix="kelson-move-cost-") as scratch, hosts.Lab(Path(scratch, "lab")) as lab:
        measure(lab, options.mib)


if __name__ == "__main__":
    main()
