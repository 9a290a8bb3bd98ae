"""A controller runs away in a kubeadm cluster whose store has only a small quota set. Kelson contains it, and etcd goes down.

Each runaway lasts KELSON_RUNAWAY_SECONDS, or 300 s, but at least until it has filled the quota. Run pytest with `-s` to see the results.
"""

import os
import threading
import time
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count

import pytest

from e2e.lab.kubeadm import CONTROLLERS, ETCD_IMAGE, KELSON_IMAGE, ControlPlane
from e2e.lab.kubeadm_api import Api, ApiError, Json
from e2e.lab.kubeadm_node import PAUSE_IMAGE, PKI, running_container
from e2e.lab.pages import blocks
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long

SECONDS = float(os.environ.get("KELSON_RUNAWAY_SECONDS", "300"))
QUOTA_BYTES = 48 << 20
WORKERS = 4
STOP, DELETE = blocks("recovery.md")["A Kubernetes resource fills the quota 1"].splitlines()
CORE = "api/v1/namespaces/flood"
REPORTS = "apis/example.com/v1/namespaces/flood/reports"
NODE_LEASES = "apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
# The node has no pod network, and so is never ready.
POD: Json = {
    "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
    "hostNetwork": True,
    "tolerations": [{"operator": "Exists"}],
    "terminationGracePeriodSeconds": 1,
    "automountServiceAccountToken": False,
}


def metadata(number: int, padding_bytes: int) -> Json:
    """Every tenth object has a finalizer."""
    finalizers = [] if number % 10 else ["example.com/cleanup"]
    return {"name": f"o{number}", "labels": {"held": str(bool(finalizers))}, "finalizers": finalizers, "annotations": {"padding": "x" * padding_bytes}}


def create_report(api: Api, number: int, padding_bytes: int = 50_000) -> None:
    api.create(REPORTS, {"apiVersion": "example.com/v1", "kind": "Report", "metadata": metadata(number, padding_bytes)})


def grow_report(api: Api, number: int) -> None:
    """Creates reports for 90% of the quota, and then adds 3.5 kB at a time."""
    step, report = divmod(number, QUOTA_BYTES * 9 // 10 // 60_000)
    if step:
        api.request("PATCH", f"{REPORTS}/o{report}", {"spec": "x" * 3500 * step})
    else:
        create_report(api, report, 60_000)


def rewrite_config_map(api: Api, number: int) -> None:
    if number < WORKERS:
        api.create(f"{CORE}/configmaps", {"metadata": metadata(number, 0), "data": {"text": "x" * 900_000}})
    else:
        # A worker can get here before another has created its ConfigMap.
        eventually("the ConfigMaps", lambda: number > 10 * WORKERS or api.get(f"{CORE}/configmaps/o{number % WORKERS}"), 60)
        api.request("PATCH", f"{CORE}/configmaps/o{number % WORKERS}", {"data": {"number": str(number)}})


def create_event(api: Api, number: int) -> None:
    api.create(f"{CORE}/events", {"metadata": metadata(number, 50_000), "involvedObject": {"namespace": "flood"}})


def create_pod(api: Api, number: int) -> None:
    api.create(f"{CORE}/pods", {"metadata": metadata(number, 50_000), "spec": POD | {"nodeSelector": {"absent": "true"}}})


@dataclass
class Runaway:
    write: Callable[[Api, int], None]
    resource: str
    prefix: str
    # Whether compacting is enough, so that its writes need not be refused.
    only_rewrites: bool = False


RUNAWAYS = {
    "creates": Runaway(create_report, "reports", "/registry/example.com/reports/"),
    "grows": Runaway(grow_report, "reports", "/registry/example.com/reports/"),
    "rewrites": Runaway(rewrite_config_map, "configmaps", "/registry/configmaps/", only_rewrites=True),
    "events": Runaway(create_event, "events", "/registry/events/"),
    "pods": Runaway(create_pod, "pods", "/registry/pods/"),
}


class Cluster:
    """One node with all components. The Deployment `controller` stands for the runaway, and `web` for everything else."""

    def __init__(self, lab, store_image):
        plane = ControlPlane(lab, 1, store_image=store_image, store_flags={"quota-backend-bytes": str(QUOTA_BYTES)})
        plane.start_controllers()
        self.api, self.workstation, self.node = plane.api, plane.workstation, plane.nodes[0]
        for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
            self.workstation.write(f"/root/{name}", (self.node.root / PKI[1:] / "etcd" / name).read_text(), 0o600)
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        reports = {"group": "example.com", "scope": "Namespaced", "names": {"plural": "reports", "kind": "Report"}, "versions": versions}
        self.api.create("apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": "reports.example.com"}, "spec": reports})
        for name in ("controller", "web"):
            labels = {"app": name}
            spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": POD}}
            self.api.create("apis/apps/v1/namespaces/default/deployments", {"metadata": {"name": name}, "spec": spec})
            self.scale(name, 1, 300)

    def kubectl(self, arguments):
        return self.workstation.run(f"kubectl {arguments}")

    def kelson(self, arguments):
        keys = "--cacert /root/ca.crt --cert /root/healthcheck-client.crt --key /root/healthcheck-client.key"
        return self.workstation.attempt(f"kelson {arguments} --endpoints https://{self.node.address}:2379 {keys}")[1]

    def scale(self, name, replicas, timeout=120):
        """Waits until the controller manager, the scheduler and the kubelet have carried it out."""
        self.api.request("PATCH", f"apis/apps/v1/namespaces/default/deployments/{name}/scale", {"spec": {"replicas": replicas}})
        self.wait_for_pods(name, replicas, timeout)

    def wait_for_pods(self, name, replicas, timeout=120):
        def phases():
            return [pod["status"]["phase"] for pod in self.api.items(f"api/v1/namespaces/default/pods?labelSelector=app={name}")]

        eventually(f"{replicas} pods of {name}", lambda: phases() == ["Running"] * replicas, timeout, interval=1)

    def ordinary_work(self, number):
        self.api.create("api/v1/namespaces/default/secrets", {"metadata": {"generateName": "secret-"}, "stringData": {"key": "value"}})
        self.scale("web", 2 - number % 2)

    def controllers(self):
        return [(running_container(self.node, name) or {}).get("id") for name in CONTROLLERS]

    def node_lease(self):
        return self.api.items(NODE_LEASES)[0]["spec"]["renewTime"]


class Load:
    """Calls `action` with increasing numbers on `workers` threads, and records the outcomes."""

    def __init__(self, action, workers):
        self.successes, self.failures = 0, []
        self._action, self._numbers, self._stopping = action, count(), threading.Event()
        self._threads = [threading.Thread(target=self._work, daemon=True) for _ in range(workers)]

    @contextmanager
    def running(self):
        for thread in self._threads:
            thread.start()
        try:
            yield self
        finally:
            self._stopping.set()
            for thread in self._threads:
                thread.join()

    def _work(self):
        while not self._stopping.is_set():
            try:
                self._action(next(self._numbers))
                self.successes += 1
            except (ApiError, AssertionError) as error:
                self.failures.append(str(error))
                self._stopping.wait(0.1)


def run_away(cluster, runaway):
    """Returns the runaway's load, what went wrong for everything else, and what the doctor said meanwhile."""
    api = cluster.api
    api.create("api/v1/namespaces", {"metadata": {"name": "flood"}})
    eventually("the service account", lambda: api.get(f"{CORE}/serviceaccounts/default"))
    controllers, end = cluster.controllers(), time.monotonic() + SECONDS
    with Load(cluster.ordinary_work, 1).running() as others, Load(lambda number: runaway.write(api, number), WORKERS).running() as load:
        # Rewrites have then written twice the quota.
        eventually("a full quota", lambda: load.failures or (runaway.only_rewrites and load.successes * 900_000 > 2 * QUOTA_BYTES), 900)
        lease, rounds = cluster.node_lease(), others.successes
        eventually("two rounds of ordinary work", lambda: others.failures or others.successes >= rounds + 2)
        time.sleep(max(end - time.monotonic(), 15))
        findings = cluster.kelson("doctor")
        harm = [f"{len(others.failures)} other writes failed: {others.failures[0][:300]}"] if others.failures else []
        harm += ["the node's lease was not renewed"] * (cluster.node_lease() == lease)
        harm += ["a controller restarted"] * (cluster.controllers() != controllers)
        harm += [f"an alarm is raised: {alarms}" for alarms in [cluster.kelson("alarm list").strip()] if alarms]
        status, output = cluster.workstation.attempt(STOP.replace("NAMESPACE", "default").replace("CONTROLLER", "controller"))
        harm += [f"kubectl scale failed: {output}"] * bool(status)
    print(f"\nThe runaway made {load.successes} writes, and {len(load.failures)} failed. {others.successes} rounds of other work succeeded.")
    print(*load.failures[-1:], *(harm or ["Nothing else failed."]), sep="\n")
    return load, harm, findings


@pytest.fixture(scope="module")
def kelson_cluster(module_lab):
    """All runaways share it, which shows that each incident leaves nothing behind."""
    return Cluster(module_lab, KELSON_IMAGE)


@pytest.mark.parametrize("kind", RUNAWAYS)
def test_kelson_contains_the_runaway_and_kubectl_ends_the_incident(kelson_cluster, kind):
    cluster, runaway = kelson_cluster, RUNAWAYS[kind]
    load, harm, findings = run_away(cluster, runaway)
    print(findings)
    assert not harm
    assert [failure for failure in load.failures if f"prefix quota exceeded: {runaway.prefix}" not in failure] == []
    assert runaway.only_rewrites or f"The resource {runaway.prefix} has grown" in findings

    cluster.wait_for_pods("controller", 0)
    cluster.workstation.run(DELETE.replace("NAMESPACE", "flood").replace("reports.example.com", runaway.resource) + " --wait=false")
    cluster.kubectl("delete namespace flood --wait=false")
    held = f"--namespace flood get {runaway.resource} --selector held=True"
    marks = "--output jsonpath='{range .items[*]}x{.metadata.deletionTimestamp} {end}'"
    eventually("the marks of deletion", lambda: "x" not in cluster.kubectl(f"{held} {marks}").split(), interval=2)
    cluster.kubectl(f"""{held} --output name | xargs -r kubectl --namespace flood patch --type merge --patch '{{"metadata": {{"finalizers": null}}}}'""")
    eventually("the end of the namespace", lambda: cluster.api.get(CORE) is None, interval=1)
    eventually("a doctor without the resource", lambda: "The resource" not in cluster.kelson("doctor"), 60, interval=1)
    cluster.scale("controller", 1)


@pytest.mark.parametrize("kind", RUNAWAYS)
def test_the_same_runaway_takes_etcd_down(lab, kind):
    _, harm, _ = run_away(Cluster(lab, ETCD_IMAGE), RUNAWAYS[kind])
    assert any("kubectl scale failed" in line and "database space exceeded" in line for line in harm)
