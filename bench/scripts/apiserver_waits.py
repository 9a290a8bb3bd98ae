"""Finds where the slow requests of an event have waited: for a core, within kube-apiserver, or for the store."""

import re
import time
from collections.abc import Callable
from pathlib import Path

from apiserver_load import LONG_TIMEOUT_SECONDS

from e2e.lab.gateway import Endpoint

# Kubernetes' objective for the p99 of a request for one object. It is a bucket of kube-apiserver's histograms.
SLOW_SECONDS = 1
READING_SECONDS = 0.25


def _idle_and_all_ticks() -> tuple[int, int]:
    user, nice, system, idle, iowait, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return idle + iowait, user + nice + system + idle + iowait + irq + softirq + steal


def idle_shares(is_over: Callable[[], bool]) -> list[tuple[float, float]]:
    """Returns the time since this call, and the share of the machine's CPU time that was idle just before, until `is_over()`."""
    start, before, shares = time.monotonic(), _idle_and_all_ticks(), []
    while not is_over():
        time.sleep(READING_SECONDS)
        after = _idle_and_all_ticks()
        shares.append((time.monotonic() - start, (after[0] - before[0]) / max(1, after[1] - before[1])))
        before = after
    return shares


def slow_calls(endpoint: Endpoint) -> tuple[int, int]:
    """Returns how many requests for ConfigMaps have been slow within kube-apiserver, and how many of its calls to the store for them."""
    page = endpoint.call_for_text("/metrics", None, LONG_TIMEOUT_SECONDS)

    def count(histogram: str) -> int:
        buckets = re.findall(rf'^{histogram}_duration_seconds_bucket\{{(.*resource="configmaps".*),le="(.*)"\}} (.*)$', page, re.MULTILINE)
        signs = {"+Inf": 1, str(SLOW_SECONDS): -1}
        return sum(signs.get(bound, 0) * int(float(calls)) for labels, bound, calls in buckets if "WATCH" not in labels)

    return count("apiserver_request"), count("etcd_request")
