"""Changes of the size, and lost volumes."""

import pytest

from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long


def test_scale(release, namespace, client):
    doctor = release.run("kubectl exec kelson-0 -- kelson doctor || true")
    assert "Checked kelson-0, kelson-1, kelson-2." in doctor and "any " not in doctor, doctor
    certificates, first = namespace.secret("kelson-peer-tls"), namespace.pod("kelson-0").container_id
    # The second growth finds the volumes of removed members.
    for size in (5, 3, 5, 1, 3):
        if size == 5:
            release.follow("Scaling 1")
        else:
            release.upgrade(f"replicaCount={size}")
        release.settle()
        client.check(f"scaled to {size}", size)
        if size == 5:
            assert namespace.pod("kelson-0").container_id == first, "scaling between 3 and 5 has restarted a member"
    assert namespace.secret("kelson-peer-tls") == certificates


def test_undo_growth(release):
    """Rolls back while one new pod has joined, and the other waits for its turn."""
    release.install("replicaCount=1")
    client = release.start_client()
    client.check("installed", 1)
    release.upgrade("replicaCount=3")
    eventually("a second member", lambda: len(client.ready()) >= 2)
    release.run("helm rollback kelson")
    release.settle()
    client.check("rolled back a growth", 1)
    release.upgrade("replicaCount=3")
    release.settle()
    client.check("grew again", 3)


def test_lose_volume(release, namespace, client):
    before = client.check("before the loss of a volume", 3)
    old = release.uids("kelson-0")
    release.follow("A lost volume 1")
    namespace.wait_until_gone(old)
    assert len(client.check("lost the volume of the first pod", 3) & before) == 2


def test_shrink_while_down(release, client):
    release.run("kubectl scale statefulset kelson --replicas=0")
    release.wait_for_pods(0)
    release.upgrade("replicaCount=1", fails=True)
    assert "do not stop them" in release.hook_log()
    release.run("kubectl scale statefulset kelson --replicas=3")
    client.check("refused a scale-down without running pods", 3)


def test_lose_majority(release, namespace, client):
    client.stop()
    client.check("before the loss of two volumes", 3)
    release.run("kubectl delete pvc data-kelson-0 data-kelson-1 --wait=false")
    namespace.delete_pods("kelson-0", "kelson-1")
    release.follow("A lost majority 1")
    release.restart_all_pods()
    client.check("forced the survivor", 1)
    release.follow("A lost majority 2")
    release.restart_all_pods()
    client.start()
    client.check("recovered from the loss of two volumes", 3)
