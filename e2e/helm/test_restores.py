"""Scenario: restores from a snapshot file and from the archive, with and without a release."""

import json
import time
from typing import Any

from client import Client
from cluster import CHART, hook_log, run, settle, upgrade, wait
from kubelet import Kubelet
from manual import follow
from release import install


def scenario(kubelet: Kubelet) -> None:
    client = install(kubelet)
    # This leaves the volumes of two removed members.
    for size in (5, 3):
        upgrade(f"replicaCount={size}")
        settle()
    restore_twice(kubelet, client)
    reinstall(kubelet, client)


def restore_twice(kubelet: Kubelet, client: Client) -> None:
    client.stop()
    saved = kubelet.named("kelson-1").execute("snapshot", "save", "/backups/backup.db")
    assert saved.returncode == 0, saved.stderr

    # Without its Job, a restore serves nothing, and can be undone on purpose.
    upgrade("restore.revision=1000")

    def logs() -> list[str]:
        paths = [pod.directory / "log" for pod in kubelet.running() if pod.name.startswith("kelson-r")]
        return [path.read_text() for path in paths if path.exists()]

    wait("waiting pods", lambda: sum(log.count("waiting to join") > 1 for log in logs()) == 3)
    assert not client.ready() and not any("starting local member" in log for log in logs())
    run("helm rollback kelson", fails=True)
    assert "this release was restored" in hook_log(kubelet)
    follow(kubelet, "After a refused rollback 1")
    run("kubectl delete configmap kelson-restored")
    upgrade("restore.revision=")
    wait("the end of the restore's pods", lambda: not logs())
    client.check("undid a restore without a Job", 3)

    def restore_and_write(source: str) -> None:
        revision = int(follow(kubelet, "Restore 1", then='echo "$REVISION"', SOURCE=source).split()[-1])
        follow(kubelet, "Restore 2", REVISION=revision)
        client.start()
        client.check(f"restored with {source}", 3)
        client.stop()
        assert int(wait("a write", lambda: client.call("kv/put", {"key": "ZW5k"}))["header"]["revision"]) > revision

    def archive() -> Any:
        return json.loads(client.ready()[0].execute("status", "-w", "json").stdout)["archive"]

    restore_and_write("restore.snapshot.claimName=backups")
    stopped = time.time() * 1000
    client.call("kv/put", {"key": "ZW5k"})
    wait("the archive", lambda: (archive()["newest_time_ms"] or 0) >= stopped)
    restore_and_write(f"restore.archive.at=latest,restore.archive.timeline={archive()['timeline']}")
    assert "this release was restored" in run(f"helm upgrade kelson {CHART} --reset-values --values values.yaml", fails=True)


def reinstall(kubelet: Kubelet, client: Client) -> None:
    saved = client.ready()[0].execute("snapshot", "save", "/backups/last.db")
    assert saved.returncode == 0, saved.stderr
    run("helm uninstall kelson; kubectl delete configmap kelson-restored")
    wait("no pods", lambda: not kubelet.running())
    again = f"helm install kelson {CHART} --values values.yaml"
    assert "data-kelson-3 is left" in run(again, fails=True)
    run(f"{again} --set replicaCount=5 --dry-run=server; kubectl delete pvc data-kelson-0 data-kelson-1 data-kelson-2")
    assert "data-kelson-3 is left" in run(f"{again} --set replicaCount=5", fails=True)

    follow(kubelet, "Without a release 1", SOURCE="restore.snapshot.claimName=backups,restore.snapshot.path=last.db")
    client.check("restored without a release", 3)
