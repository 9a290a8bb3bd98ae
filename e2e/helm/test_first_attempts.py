"""Scenario: the first install, installs that need a correction, and the plain manifest."""

from pathlib import Path

from client import Client
from cluster import CHART, ROOT, delete_pods, hook_log, run, uids, upgrade, wait
from kubelet import Kubelet
from manual import follow, restart_all_pods


def scenario(kubelet: Kubelet) -> None:
    for step in (reinstall_with_right_domain, upgrade_to_right_domain, relax_affinity, make_smaller, apply_plain_manifest):
        step(kubelet)
        run("helm uninstall kelson --ignore-not-found; kubectl delete statefulset --all")
        wait("no pods", lambda: not uids())
        run("kubectl delete job,pvc,service,configmap,networkpolicy,poddisruptionbudget --all")


def install(values: str) -> None:
    run(f"helm install kelson {CHART} --set shrinkTimeout=15s,{values}")
    wait("three pods", lambda: len(uids()) == 3)


def check(kubelet: Kubelet, step: str, size: int) -> None:
    client = Client(kubelet)
    client.start()
    client.check(step, size)
    client.stop()


def reinstall_with_right_domain(kubelet: Kubelet) -> None:
    install("clusterDomain=cluster.local.example")
    run("helm uninstall kelson")
    wait("no pods", lambda: not uids())
    run("kubectl delete pvc --all")
    Path("deploy").symlink_to(ROOT / "deploy")
    follow(kubelet, "Helm chart 1")
    check(kubelet, "installed again with the right domain", 3)
    refuse_to_forget_data(kubelet)


def refuse_to_forget_data(kubelet: Kubelet) -> None:
    """To the first pod, this looks like a cluster that has never formed. Alone, it would bootstrap an empty one."""
    kubelet.pending = "kelson-[12]"
    run("kubectl delete pvc data-kelson-0 --wait=false")
    delete_pods("kelson-0 kelson-1 kelson-2")
    wait("an empty first pod", kubelet.running)
    upgrade("replicaCount=1,shrinkTimeout=15s", fails=True)
    assert "do not stop them" in hook_log(kubelet)
    kubelet.pending = None
    check(kubelet, "refused to scale down to a pod that has lost its data", 3)
    assert "world" in run(f"sh {kubelet.enter}/kelson-0 kelson get hello")


def upgrade_to_right_domain(kubelet: Kubelet) -> None:
    install("clusterDomain=wrong.example")
    upgrade("clusterDomain=cluster.local")
    restart_all_pods(kubelet)
    check(kubelet, "upgraded to the right domain", 3)


def relax_affinity(kubelet: Kubelet) -> None:
    kubelet.has_one_node = True
    install("antiAffinity=required")
    upgrade("antiAffinity=preferred")
    restart_all_pods(kubelet)
    check(kubelet, "relaxed the anti-affinity on one node", 3)
    kubelet.has_one_node = False


def make_smaller(kubelet: Kubelet) -> None:
    """The only node has gone to a surplus pod, and the storage class binds a volume before its pod has a node."""
    kubelet.pending = "kelson-[02]"
    install("replicaCount=3")
    kubelet.volume("data-kelson-2")
    wait("the second pod", kubelet.running)
    upgrade("replicaCount=1")
    kubelet.pending = None
    restart_all_pods(kubelet)
    check(kubelet, "made a release smaller that had never formed", 1)


def apply_plain_manifest(kubelet: Kubelet) -> None:
    """The Secrets that the releases have left stand in for cert-manager."""
    objects = (ROOT / "deploy/kubernetes/statefulset.yaml").read_text().split("\n---\n")
    Path("plain.yaml").write_text("\n---\n".join(text for text in objects if "cert-manager.io/" not in text))
    run("kubectl apply --filename plain.yaml")
    check(kubelet, "applied the plain manifest", 3)
    follow(kubelet, "Without Helm 1")
    check(kubelet, "scaled down without Helm", 2)
