"""Asks a real Prometheus for every query of Kelson's dashboard, while three members with TLS and backups take writes."""

import contextlib
import json
import math
import time
import urllib.parse

import pytest

from e2e.lab.gateway import CallError
from e2e.lab.members import Member, free_port, loopback
from e2e.lab.prometheus import run_prometheus
from e2e.lab.tools import ROOT, kelson

DASHBOARD = ROOT / "deploy/grafana/kelson.json"
TIMEOUT_SECONDS = 30
# The one query that has no result on a healthy cluster.
SILENT = "kelson_network_one_way_link"
# No peer verifies the certificate of --peer-auto-tls, so only the expiry of the certificate of --auto-tls is reported.
FLAGS = ("--peer-auto-tls", "--auto-tls", "--auto-backup-dir=backups", "--auto-backup-interval=10s", "--auto-compaction-retention=5s")


@pytest.fixture
def members(scratch):
    cluster = [loopback(f"m{index}", peer_scheme="https", other_client_urls=(f"https://127.0.0.1:{free_port()}",)) for index in range(3)]
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(Member(kelson(), identity, cluster, *FLAGS, directory=scratch)) for identity in cluster]


@pytest.fixture
def prometheus(members, scratch):
    job = {"job_name": "kelson", "static_configs": [{"targets": [member.identity.client_address for member in members]}]}
    with run_prometheus({"global": {"scrape_interval": "3s"}, "scrape_configs": [job]}, scratch) as endpoint:
        yield endpoint


def load(members, seconds):
    """Returns the number of writes. Each is followed by a read that fails."""
    end, writes = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        with contextlib.suppress(CallError):
            members[writes % 3].endpoint.call("/v3/kv/put", {"key": "YQ==", "value": "Yg=="}, TIMEOUT_SECONDS)
            writes += 1
            members[0].endpoint.call("/v3/kv/range", {"key": "YQ==", "revision": 2**40}, TIMEOUT_SECONDS)
    return writes


def values(prometheus, query):
    """Returns the numbers of the last 15 s."""
    query = query.replace("$job", "kelson").replace("$__rate_interval", "15s")
    parameters = urllib.parse.urlencode({"query": query, "start": time.time() - 15, "end": time.time(), "step": 1})
    series = prometheus.call(f"/api/v1/query_range?{parameters}", None, TIMEOUT_SECONDS)["data"]["result"]
    return [float(value) for one in series for _, value in one["values"] if not math.isnan(float(value))]


@pytest.mark.long
def test_every_panel_of_the_dashboard_has_data(members, prometheus):
    assert load(members, 40) > 1000
    ranges = {}
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        for query in (target["expr"] for target in panel["targets"]):
            found = values(prometheus, query)
            assert bool(found) != (SILENT in query) and min(found, default=0) >= 0, (query, found)
            ranges.setdefault(panel["title"], []).extend(found)
        print(f"{panel['title']}: {min(ranges[panel['title']]):.4g} to {max(ranges[panel['title']]):.4g}")
    # One write at a time is one entry in flight, apart from a compaction's.
    assert max(ranges["Apply lag in entries"]) <= 5
    assert set(ranges["Members with a leader"]) == {3} and set(ranges["Keys"]) == {1}
