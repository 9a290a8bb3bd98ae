"""Restores from a snapshot file and from the archive, with and without a release."""

import json
import time

import pytest

from e2e.helm.release import CHART, VALUES
from e2e.lab.images import image_of
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long

FROM_CLAIM = "restore.snapshot.claimName=backups"


def leave_volumes_of_removed_members(release, client):
    for size in (5, 3):
        release.upgrade(f"replicaCount={size}")
        client.check(f"scaled to {size}", size)


def restore(release, source):
    """Follows the manual's two steps, and returns the new revision."""
    revision = int(release.follow("Restore 1", then='echo "$REVISION"', SOURCE=source).split()[-1])
    assert release.namespace.get(f"jobs/restore-{revision}", "apis/batch/v1") is None, "the Job has failed"
    release.follow("Restore 2", REVISION=revision)
    return revision


def download_snapshot(release, client):
    """Saves saved.db on the workstation, with the mode 0600."""
    pod, name = client.ready()[0], release.namespace.name
    release.run(f"kubectl exec {pod.name} -- kelson snapshot save /tmp/saved.db")
    volume = f"/var/lib/kubelet/pods/{pod.uid}/volumes/kubernetes.io~empty-dir/tmp"
    release.namespace.cluster.node.run(f"cp {volume}/saved.db /srv/{name}.db")
    (release.namespace.cluster.node.root / f"srv/{name}.db").rename(release.namespace.directory / "saved.db")


def test_undo_a_restore_without_its_job(release, namespace, client):
    """Without its Job, a restore serves nothing, and can be undone on purpose."""
    client.stop()
    release.upgrade("restore.revision=1000")
    eventually("waiting pods", lambda: sum(log.count("waiting to join") > 1 for log in namespace.logs("kelson-r*")) == 3, interval=1)
    assert not client.ready() and not any("starting local member" in log for log in namespace.logs("kelson-r*"))
    release.run("helm rollback kelson", fails=True)
    assert "this release was restored" in release.hook_log()
    release.follow("After a refused rollback 1")
    release.run("kubectl delete configmap kelson-restored")
    release.upgrade("restore.revision=")
    eventually("the end of the restore's pods", lambda: not any(pod.name.startswith("kelson-r") for pod in release.members()), interval=1)
    client.check("undid a restore without a Job", 3)


def test_restore_twice(release, client):
    leave_volumes_of_removed_members(release, client)
    client.stop()
    release.run("kubectl exec kelson-1 -- kelson snapshot save /backups/backup.db")

    def restore_and_write(source):
        revision = restore(release, source)
        client.start()
        client.check(f"restored with {source}", 3)
        client.stop()
        assert int(eventually("a write", lambda: client.call("kv/put", {"key": "ZW5k"}))["header"]["revision"]) > revision

    def archive():
        return json.loads(release.run(f"kubectl exec {client.ready()[0].name} -- kelson status -w json"))["archive"]

    restore_and_write(FROM_CLAIM)
    stopped = time.time() * 1000
    eventually("a write", lambda: client.call("kv/put", {"key": "ZW5k"}))
    eventually("the archive", lambda: (archive()["newest_time_ms"] or 0) >= stopped, interval=2)
    restore_and_write(f"restore.archive.at=latest,restore.archive.timeline={archive()['timeline']}")
    assert "this release was restored" in release.run(f"helm upgrade kelson {CHART} --reset-values --values values.yaml", fails=True)


def test_reinstall(release, client):
    leave_volumes_of_removed_members(release, client)
    client.stop()
    release.run("kubectl exec kelson-0 -- kelson snapshot save /backups/last.db; helm uninstall kelson")
    release.wait_for_pods(0)
    again = f"helm install kelson {CHART} --values values.yaml"
    assert "data-kelson-3 is left" in release.run(again, fails=True)
    release.run(f"{again} --set replicaCount=5 --dry-run=server; kubectl delete pvc data-kelson-0 data-kelson-1 data-kelson-2")
    assert "data-kelson-3 is left" in release.run(f"{again} --set replicaCount=5", fails=True)

    release.follow("Without a release 1", SOURCE=f"{FROM_CLAIM},restore.snapshot.path=last.db")
    client.check("restored without a release", 3)


def test_failed_restore_job_is_reported_and_keeps_its_log(release, namespace):
    def fail(block, source, reason):
        before = {pod.name for pod in namespace.pods()}
        assert reason in release.follow(block, fails=True, SOURCE=source)
        (job,) = [pod for pod in namespace.pods("app.kubernetes.io/component=restore") if pod.name not in before]
        assert reason in release.run(f"kubectl logs {job.name} --all-containers --ignore-errors")

    release.create_backup_claim()
    values = {key: VALUES[key] for key in ("antiAffinity", "resources")} | {"replicaCount": 1}
    (namespace.directory / "values.yaml").write_text(json.dumps(values))
    fail("Without a release 1", FROM_CLAIM, "No such file")
    assert not release.run("helm list --short").strip(), "the chart was installed without the restored data"
    release.run(f"helm install kelson {CHART} --values values.yaml")
    fail("Restore 1", FROM_CLAIM, "No such file")
    fail("Restore 1", "restore.archive.at=latest,archive.url=file:///no-such-archive", "no-such-archive")


def test_restore_reads_a_snapshot_that_was_copied_into_a_claim(release, namespace):
    """The first snapshot arrives as the manual describes. Root copies the second into the claim that the first restore has mounted."""
    namespace.cluster.load(image_of("tools:lab", "sleep", "tar", "test"))
    release.create_backup_claim()
    release.install("replicaCount=1")
    client = release.start_client()
    client.check("installed", 1)
    client.stop()
    download_snapshot(release, client)
    release.follow("Copying a snapshot into a claim 1", CLAIM="backups", FILE="saved.db", IMAGE="tools:lab")
    restore(release, FROM_CLAIM)
    client.start()
    client.check("restored a snapshot that kubectl has copied", 1)

    client.stop()
    download_snapshot(release, client)
    copy = namespace.volume("backups") / "second.db"
    copy.write_bytes((namespace.directory / "saved.db").read_bytes())
    copy.chmod(0o600)
    restore(release, f"{FROM_CLAIM},restore.snapshot.path=second.db")
    client.check("restored a snapshot that root has copied", 1)
