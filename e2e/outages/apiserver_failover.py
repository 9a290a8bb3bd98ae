"""A real kube-apiserver with all three endpoints must stay ready, and keep its watch caches current, while one member is sick for a minute.

Objects of several resources are created all the time, because each resource has a cache and a watch of its own.
"""

import contextlib
import itertools
import threading
import time
from functools import partial
from pathlib import Path

from e2e.lab.faults.apiserver import Apiserver
from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.environment import Environment
from e2e.lab.faults.load import TIMEOUT_SECONDS, repeat
from e2e.lab.gateway import CallError, Endpoint, Json
from e2e.lab.sandbox import log
from e2e.outages.situations import Step
from e2e.outages.trial import perform

FAULT_SECONDS = 60
# Member 0 leads.
FAULTS = {
    "a follower is cut off": Step("isolate", (1,), FAULT_SECONDS),
    "a follower's disk hangs": Step("stall-disk", (1,), FAULT_SECONDS),
    "the leader's disk hangs": Step("stall-disk", (0,), FAULT_SECONDS),
}
NAMESPACE = "/api/v1/namespaces/default"
# The least that an object of each resource needs.
RESOURCES: dict[str, Json] = {
    "configmaps": {},
    "secrets": {},
    "serviceaccounts": {},
    "endpoints": {},
    "limitranges": {},
    "podtemplates": {"template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}},
    "persistentvolumeclaims": {"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}},
}
WRITE_EVERY_SECONDS, PROBE_EVERY_SECONDS = 0.5, 1
# A kubelet takes a pod for not ready after this many failed probes in a row, in kubeadm's manifest.
FAILED_PROBES_MAX = 3
# A watch that requires a leader ends 4 s into a fault. kube-apiserver then waits, and fills its cache again.
STALE_SECONDS_MAX = 15


class Observer:
    """Creates objects, and records how far the caches lag behind them and whether kube-apiserver is ready."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.stale_seconds = 0.0
        self.probes: dict[int, bool] = {}
        self._endpoint = endpoint
        self._created: dict[str, dict[str, float]] = {resource: {} for resource in RESOURCES}

    def create(self, resource: str, number: int) -> None:
        name = f"object-{number}"
        self._endpoint.call(f"{NAMESPACE}/{resource}", {"metadata": {"name": name}, **RESOURCES[resource]}, TIMEOUT_SECONDS)
        self._created[resource][name] = time.monotonic()

    def read_cache(self, resource: str, _number: int) -> None:
        """A list at resourceVersion 0 comes from the cache, however old that is."""
        created, asked = dict(self._created[resource]), time.monotonic()
        listed = self._endpoint.call(f"{NAMESPACE}/{resource}?resourceVersion=0", None, TIMEOUT_SECONDS)["items"]
        missing = created.keys() - {item["metadata"]["name"] for item in listed}
        self.stale_seconds = max([self.stale_seconds, *(asked - created[name] for name in missing)])

    def probe(self, number: int) -> None:
        is_ready = False
        with contextlib.suppress(CallError):
            is_ready = self._endpoint.call_for_text("/readyz", None, TIMEOUT_SECONDS) == "ok"
        self.probes[number] = is_ready

    def counts(self) -> list[int]:
        """Returns the number of objects that were created of each resource."""
        return [len(created) for created in self._created.values()]


def run(trial: tuple[Path, Path, str]) -> tuple[str, list[str]]:
    """Takes the store, kube-apiserver and the name of the fault. Returns a summary and the failures."""
    store, apiserver, name = trial
    cluster = Cluster(store, Environment(), may_stall=True)
    cluster.prepare()
    endpoint = Apiserver(apiserver, cluster).start()
    observer, stopped = Observer(endpoint), threading.Event()
    for resource in RESOURCES:
        repeat(partial(observer.create, resource), WRITE_EVERY_SECONDS, stopped)
        repeat(partial(observer.read_cache, resource), PROBE_EVERY_SECONDS, stopped)
    time.sleep(10)
    log(name)
    observer.stale_seconds = 0
    repeat(observer.probe, PROBE_EVERY_SECONDS, stopped)
    perform(FAULTS[name], cluster)
    time.sleep(FAULT_SECONDS)
    stopped.set()

    probes = [is_ready for _, is_ready in sorted(observer.probes.items())]
    in_a_row = max((len(list(series)) for is_ready, series in itertools.groupby(probes) if not is_ready), default=0)
    checks = [
        (in_a_row >= FAILED_PROBES_MAX, "kube-apiserver was not ready"),
        (observer.stale_seconds > STALE_SECONDS_MAX, "a cache was stale for too long"),
        (min(observer.counts()) < FAULT_SECONDS, "too few objects were created to tell"),
    ]
    summary = (
        f"{sum(observer.counts())} objects created, {probes.count(False)} of {len(probes)} probes failed, "
        f"the stalest cache was {observer.stale_seconds:.1f} s behind"
    )
    return summary, [text for has_failed, text in checks if has_failed] + cluster.violations()
