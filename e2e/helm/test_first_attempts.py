"""The first install, installs that need a correction, and the plain manifest."""

import re

import pytest

from e2e.helm.release import CHART
from e2e.lab.tools import ROOT
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long


def install(release, values):
    release.install(f"shrinkTimeout=15s,{values}")
    release.wait_for_pods(3)


def test_reinstall_with_right_domain(release):
    install(release, "clusterDomain=cluster.local.example")
    release.run("helm uninstall kelson")
    release.wait_for_pods(0)
    release.run("kubectl delete pvc --all")
    assert "Checked kelson-0, kelson-1, kelson-2." in release.follow("Helm chart 1")
    release.start_client().check("installed again with the right domain", 3)


def test_refuse_to_forget_data(release, namespace):
    """To the first pod, this looks like a cluster that has never formed. Alone, it would bootstrap an empty one."""
    install(release, "replicaCount=3")
    client = release.start_client()
    client.check("installed", 3)
    namespace.keep_pending("kelson-[12]")
    release.run("kubectl delete pvc data-kelson-0 --wait=false")
    namespace.delete_pods("kelson-0", "kelson-1", "kelson-2")
    namespace.wait_until_running("kelson-0")
    release.upgrade("replicaCount=1", fails=True)
    assert "do not stop them" in release.hook_log()
    namespace.keep_pending(None)
    client.check("refused to scale down to a pod that has lost its data", 3)


def test_upgrade_to_right_domain(release):
    install(release, "clusterDomain=wrong.example")
    release.upgrade("clusterDomain=cluster.local,shrinkTimeout=40s")
    release.restart_all_pods()
    release.start_client().check("upgraded to the right domain", 3)


def test_relax_affinity(release):
    install(release, "antiAffinity=required")
    eventually("one running pod", lambda: sum(pod.is_running for pod in release.members()) == 1, interval=0.5)
    release.upgrade("antiAffinity=preferred,shrinkTimeout=40s")
    release.restart_all_pods()
    # The scheduler of Kubernetes 1.34 forgets the new pods that it has refused because of the old pod's rule, so the manual says to repeat this.
    release.wait_for_pods(3)
    release.restart_all_pods()
    release.start_client().check("relaxed the anti-affinity on one node", 3)


def test_make_smaller(release, namespace):
    """The only node has gone to a surplus pod, and a volume is bound before its pod has a node."""
    namespace.keep_pending("kelson-[02]")
    install(release, "replicaCount=3")
    namespace.volume("data-kelson-2")
    namespace.wait_until_running("kelson-1")
    release.upgrade("replicaCount=1,shrinkTimeout=40s")
    namespace.keep_pending(None)
    release.restart_all_pods()
    release.start_client().check("made a release smaller that had never formed", 1)


def test_apply_plain_manifest(release, namespace):
    """The chart's own certificates stand in for those of cert-manager."""
    release.run(f"helm template kelson {CHART} --show-only templates/secrets.yaml | kubectl create --filename -")
    objects = (ROOT / "deploy/kubernetes/statefulset.yaml").read_text().split("\n---\n")
    manifest = release.adapt("\n---\n".join(text for text in objects if "cert-manager.io/" not in text))
    # The pods must fit on the lab's one node.
    manifest = re.sub(r" +requiredDuringSchedulingIgnoredDuringExecution:\n.*\n.*\n", "", manifest)
    (namespace.directory / "plain.yaml").write_text(manifest.replace("cpu: 500m", "cpu: 10m").replace("memory: 1Gi", "memory: 64Mi"))
    release.run("kubectl apply --filename plain.yaml")
    client = release.start_client()
    client.check("applied the plain manifest", 3)
    release.follow("Without Helm 1")
    client.check("scaled down without Helm", 2)
