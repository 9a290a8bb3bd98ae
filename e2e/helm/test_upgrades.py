"""Upgrades from the last release, upgrades while a pod is down, and scale-downs that fail at each of their steps."""

import re
import subprocess

import pytest

from e2e.helm.release import CHART, app_version
from e2e.lab.images import kelson_image
from e2e.lab.tools import ROOT, missing, released_kelson
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long

# A member does not start with this flag, because the unit is unknown.
TYPO = "'extraArgs={--quota-backend-bytes=8gigs}'"


def export_released_chart(directory):
    """Writes the chart as it was just before a commit raised the version of $KELSON_RELEASED."""
    version = re.search(r"kelson-(\S+)", subprocess.check_output([released_kelson(), "--version"], text=True))[1]
    search = ["git", "log", "-1", "--format=%H", f"-G^version: {version}$", "--", f"{CHART}/Chart.yaml"]
    commit = subprocess.run(search, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        missing(f"the git history of the chart of {version}")
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", f"{commit}^:{CHART}"], cwd=ROOT)
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive, check=True)
    assert app_version(directory).endswith(f".{version}"), "KELSON_RELEASED must be an earlier release"


def test_upgrade_from_the_last_release(release, namespace):
    export_released_chart(namespace.directory / "released")
    tag = app_version(namespace.directory / "released")
    namespace.cluster.load(kelson_image(released_kelson(), f"kelson:{tag}"))
    client = release.install_with_all_features("./released")
    members = client.check(f"installed {tag}", 3)
    # The chart comes first with the old image, as for a release that pins its tag.
    for step, value in (("the chart", tag), ("the image", "")):
        release.upgrade(f"image.tag={value}")
        release.settle()
        assert client.longest_pause < 10
        assert client.check(f"upgraded {step}", 3) == members
    assert {pod.container["image"] for pod in release.members()} == {f"kelson:{app_version(ROOT / CHART)}"}


def test_upgrade_while_down(release, namespace, client):
    release.upgrade("podLabels.step=second,shrinkTimeout=20s")
    release.settle()
    namespace.keep_pending("kelson-0")
    namespace.delete_pods("kelson-0")
    others = release.uids("kelson-1", "kelson-2")

    release.upgrade(TYPO, fails=True)
    assert "that the quorum needs, because these pods are not ready: kelson-0." in release.hook_log()
    release.run("helm rollback kelson 1", fails=True)
    assert "that the quorum needs" in release.hook_log()
    release.follow("After a refused rollback 1")
    release.upgrade("service.annotations.harmless=yes")

    old = release.uids("kelson-0")
    release.follow("When the upgrade is the repair 1", VALUES="resources.limits.memory=3Gi", POD="kelson-0")
    namespace.wait_until_gone(old)
    namespace.keep_pending(None)
    client.check("held back an upgrade and a rollback, and repaired the first pod", 3)
    assert release.uids("kelson-1", "kelson-2") == others, "a member that the quorum needed was stopped"
    assert namespace.pod("kelson-0").container["resources"]["limits"]["memory"] == "3Gi"
    release.follow("When the upgrade is the repair 2")
    namespace.wait_until_gone(others)
    client.check("updated the other pods", 3)


def test_resume_a_stalled_update(release, namespace, client):
    """The update stalls at a new pod, and would continue without that pod."""
    revision = release.revision()
    namespace.keep_pending("kelson-0")
    namespace.delete_pods("kelson-0")
    others = release.uids("kelson-1", "kelson-2")
    release.upgrade(f"replicaCount=5,shrinkTimeout=20s,{TYPO}")
    release.wait_for_pods(5)
    release.upgrade("replicaCount=3", fails=True)
    assert "that the quorum needs" in release.hook_log()
    namespace.keep_pending(None)
    release.run("kubectl wait pod/kelson-0 --for condition=Ready --timeout=3m")
    release.run(f"helm rollback kelson {revision}")
    client.check("held back a scale-down that would resume a rolling update", 3)
    assert release.uids("kelson-1", "kelson-2") == others


def test_roll_back_a_typo(release, namespace, client):
    """The pod that is down is the first to be replaced, so nothing is held back."""
    old, others = release.uids("kelson-2"), release.uids("kelson-0", "kelson-1")
    release.upgrade(TYPO)
    namespace.wait_until_gone(old)
    eventually("the refusal of the flag", lambda: any("invalid value" in log for log in namespace.logs("kelson-2")), interval=0.5)
    release.run("helm rollback kelson")
    client.check("rolled back a flag that stopped the last pod", 3)
    assert release.uids("kelson-0", "kelson-1") == others


def test_refuse_other_names(release, client):
    release.settle()
    assert "Keep fullnameOverride=kelson" in release.upgrade("fullnameOverride=other", fails=True)
    assert "clusterDomain cannot change" in release.upgrade("clusterDomain=other.example", fails=True)
    pods = release.uids()
    release.upgrade("fullnameOverride=kelson,service.type=NodePort")
    client.check("refused another name and another domain", 3)
    assert release.uids() == pods


def test_abandon_scale_down(release, namespace, client):
    members = client.check("before a hook without a node", 3)
    namespace.keep_pending("shrink")
    release.upgrade("replicaCount=1,shrinkTimeout=5s --timeout 5s", fails=True)
    assert namespace.get("jobs/kelson-shrink", "apis/batch/v1")
    eventually("the end of the hook", lambda: not namespace.pods("job-name=kelson-shrink"), 30)
    namespace.keep_pending(None)
    assert client.check("gave up a scale-down whose hook had no node", 3) == members


def test_fail_after_the_hook(release):
    release.install("rejoinDelay=25s,shrinkTimeout=40s")
    client = release.start_client()
    members, pods = client.check("before an upgrade that Kubernetes refuses", 3), release.uids()
    assert "Forbidden" in release.upgrade("replicaCount=2,persistence.size=11Gi", fails=True)
    assert "removed member" in release.hook_log()
    assert len(client.check("returned to the size of the StatefulSet", 3) & members) == 2
    assert release.uids() == pods


def test_scale_down_after_kubectl(release, client):
    release.run("kubectl scale statefulset kelson --replicas=4")
    members = client.check("grew with kubectl", 4)
    # Helm 3 has no conflicts.
    if "v3." not in release.run("helm version --short"):
        release.upgrade("replicaCount=4")
        refusal = release.upgrade("replicaCount=3", fails=True)
        assert client.check("refused a scale-down that would conflict", 4) == members
        release.run(re.findall(r"kubectl --namespace .*'", refusal)[0])
    release.upgrade("replicaCount=3")
    client.check("scaled down after kubectl", 3)
