"""Scenario: upgrades while a pod is down, and scale-downs that fail at each of their steps."""

import re

from client import Client
from cluster import (
    delete_pods,
    hook_log,
    run,
    settle,
    uids,
    upgrade,
    wait,
    wait_until_gone,
)
from kubelet import Kubelet
from manual import follow
from release import install

# A member does not start with it.
TYPO = "'extraArgs={--quota-backend-bytes=8Gi}'"


def scenario(kubelet: Kubelet) -> None:
    client = install(kubelet)
    upgrade_while_down(kubelet, client)
    resume_a_stalled_update(kubelet, client)
    roll_back_a_typo(kubelet, client)
    refuse_other_names(client)
    abandon_scale_down(kubelet, client)
    fail_after_the_hook(kubelet, client)
    scale_down_after_kubectl(client)


def upgrade_while_down(kubelet: Kubelet, client: Client) -> None:
    upgrade("rejoinDelay=25s,shrinkTimeout=20s")
    settle()
    upgrade("podLabels.step=second")
    settle()
    revision = run("helm history kelson --max 1").splitlines()[-1].split()[0]
    kubelet.pending = "kelson-0"
    delete_pods("kelson-0")
    others = uids("kelson-1 kelson-2")

    upgrade(TYPO, fails=True)
    assert "that the quorum needs, because these pods are not ready: kelson-0." in hook_log(kubelet)
    run(f"helm rollback kelson {int(revision) - 1}", fails=True)
    assert "that the quorum needs" in hook_log(kubelet)
    follow(kubelet, "After a refused rollback 1")
    upgrade("service.annotations.harmless=yes")

    old = uids("kelson-0")
    follow(kubelet, "When the upgrade is the repair 1", VALUES="resources.limits.memory=3Gi", POD="kelson-0")
    wait_until_gone(old)
    kubelet.pending = None
    client.check("held back an upgrade and a rollback, and repaired the first pod", 3)
    assert uids("kelson-1 kelson-2") == others, "a member that the quorum needed was stopped"
    assert kubelet.named("kelson-0").spec["containers"][0]["resources"]["limits"]["memory"] == "3Gi"
    follow(kubelet, "When the upgrade is the repair 2")
    wait_until_gone(others)
    client.check("updated the other pods", 3)


def resume_a_stalled_update(kubelet: Kubelet, client: Client) -> None:
    """The update stalls at a new pod, and would go on without it."""
    settle()
    revision = run("helm history kelson --max 1").splitlines()[-1].split()[0]
    kubelet.pending = "kelson-0"
    delete_pods("kelson-0")
    others = uids("kelson-1 kelson-2")
    upgrade(f"replicaCount=5,{TYPO}")
    wait("the new pods", lambda: len(uids()) == 5)
    upgrade("replicaCount=3", fails=True)
    assert "that the quorum needs" in hook_log(kubelet)
    kubelet.pending = None
    run("kubectl wait pod/kelson-0 --for condition=Ready --timeout=3m")
    run(f"helm rollback kelson {revision}")
    client.check("held back a scale-down that would resume a rolling update", 3)
    assert uids("kelson-1 kelson-2") == others


def roll_back_a_typo(kubelet: Kubelet, client: Client) -> None:
    """The pod that is down is the first to be replaced, so nothing is held back."""
    old, others = uids("kelson-2"), uids("kelson-0 kelson-1")
    upgrade(TYPO)
    wait_until_gone(old)
    run("helm rollback kelson")
    client.check("rolled back a flag that stopped the last pod", 3)
    assert uids("kelson-0 kelson-1") == others


def refuse_other_names(client: Client) -> None:
    settle()
    assert "Keep fullnameOverride=kelson" in upgrade("fullnameOverride=other", fails=True)
    assert "clusterDomain cannot change" in upgrade("clusterDomain=other.example", fails=True)
    pods = uids()
    upgrade("fullnameOverride=kelson,service.type=NodePort")
    client.check("refused another name and another domain", 3)
    assert uids() == pods


def abandon_scale_down(kubelet: Kubelet, client: Client) -> None:
    members, kubelet.pending = client.check("before a hook without a node", 3), "shrink"
    upgrade("replicaCount=1,shrinkTimeout=5s --timeout 5s", fails=True)
    wait("the end of the hook", lambda: not uids("--selector app.kubernetes.io/component=shrink,job-name=kelson-shrink"), 30)
    kubelet.pending = None
    assert client.check("gave up a scale-down whose hook had no node", 3) == members


def fail_after_the_hook(kubelet: Kubelet, client: Client) -> None:
    members, pods = client.check("before an upgrade that Kubernetes refuses", 3), uids()
    assert "Forbidden" in upgrade("replicaCount=2,shrinkTimeout=40s,persistence.size=11Gi", fails=True)
    assert "removed member" in hook_log(kubelet)
    assert len(client.check("returned to the size of the StatefulSet", 3) & members) == 2
    assert uids() == pods


def scale_down_after_kubectl(client: Client) -> None:
    run("kubectl scale statefulset kelson --replicas=4")
    members = client.check("grew with kubectl", 4)
    # Helm 3 has no conflicts.
    if "v3." not in run("helm version --short"):
        upgrade("replicaCount=4")
        refusal = upgrade("replicaCount=3", fails=True)
        assert client.check("refused a scale-down that would conflict", 4) == members
        run(re.findall(r"kubectl --namespace .*'", refusal)[0])
    upgrade("replicaCount=3,shrinkTimeout=40s")
    client.check("scaled down after kubectl", 3)
