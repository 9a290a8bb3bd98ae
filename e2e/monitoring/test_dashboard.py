#!/usr/bin/env python3
"""Asks a real Prometheus for every query of Kelson's dashboard, while three members with TLS and backups take writes.

    KELSON=<binary> PROMETHEUS=<binary> dashboard.py

Everything listens on loopback, at ports 23790 to 23799. `.ci/check-monitoring` unpacks a Prometheus into target/tools.
"""

import contextlib
import json
import math
import os
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

DASHBOARD = Path(__file__).resolve().parents[3] / "deploy/grafana/kelson.json"
CLIENT, PEER, SECURE, PROMETHEUS = 23790, 23793, 23796, 23799
# The one query that has no result on a healthy cluster.
SILENT = "kelson_network_one_way_link"


def call(url, body=None):
    with urllib.request.urlopen(url, body and json.dumps(body).encode(), timeout=30) as response:
        return json.load(response)


def start(stack, *command):
    process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)


def start_all(stack):
    peers = [f"https://127.0.0.1:{PEER + index}" for index in range(3)]
    for index, peer in enumerate(peers):
        client = f"http://127.0.0.1:{CLIENT + index}"
        start(stack, os.environ["KELSON"], f"--name=m{index}", "--peer-auto-tls", f"--listen-peer-urls={peer}",
              f"--initial-advertise-peer-urls={peer}", f"--advertise-client-urls={client}",
              # No peer verifies the certificate of --peer-auto-tls, so only this one's expiry is reported.
              "--auto-tls", f"--listen-client-urls={client},https://127.0.0.1:{SECURE + index}",
              "--initial-cluster=" + ",".join(f"m{index}={peer}" for index, peer in enumerate(peers)),
              "--auto-backup-dir=backups", "--auto-backup-interval=10s", "--auto-compaction-retention=5s")
    job = {"job_name": "kelson", "static_configs": [{"targets": [f"127.0.0.1:{CLIENT + index}" for index in range(3)]}]}
    Path("prometheus.yml").write_text(json.dumps({"global": {"scrape_interval": "3s"}, "scrape_configs": [job]}))
    start(stack, os.environ["PROMETHEUS"], "--config.file=prometheus.yml", "--storage.tsdb.path=samples",
          f"--web.listen-address=127.0.0.1:{PROMETHEUS}")


def load(seconds):
    """Returns the number of writes. Each is followed by a read that fails."""
    end, writes = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        with contextlib.suppress(OSError):
            call(f"http://127.0.0.1:{CLIENT + writes % 3}/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
            writes += 1
            call(f"http://127.0.0.1:{CLIENT}/v3/kv/range", {"key": "YQ==", "revision": 2**40})
    return writes


def values(query):
    """Returns the numbers of the last 15 s."""
    query = query.replace("$job", "kelson").replace("$__rate_interval", "15s")
    parameters = urllib.parse.urlencode({"query": query, "start": time.time() - 15, "end": time.time(), "step": 1})
    series = call(f"http://127.0.0.1:{PROMETHEUS}/api/v1/query_range?{parameters}")["data"]["result"]
    return [float(value) for one in series for _, value in one["values"] if not math.isnan(float(value))]


def main():
    with tempfile.TemporaryDirectory() as scratch, contextlib.ExitStack() as stack:
        os.chdir(scratch)
        start_all(stack)
        assert load(40) > 1000
        ranges = {}
        for panel in json.loads(DASHBOARD.read_text())["panels"]:
            for query in (target["expr"] for target in panel["targets"]):
                found = values(query)
                assert bool(found) != (SILENT in query) and min(found, default=0) >= 0, (query, found)
                ranges.setdefault(panel["title"], []).extend(found)
            print(f"{panel['title']}: {min(ranges[panel['title']]):.4g} to {max(ranges[panel['title']]):.4g}")
        # One write at a time is one entry in flight, apart from a compaction's.
        assert max(ranges["Apply lag in entries"]) <= 5
        assert set(ranges["Members with a leader"]) == {3} and set(ranges["Keys"]) == {1}


if __name__ == "__main__":
    main()
