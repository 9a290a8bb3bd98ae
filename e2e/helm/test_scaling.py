"""Scenario: changes of the size, and lost volumes."""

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
from manual import follow, restart_all_pods
from release import install


def scenario(kubelet: Kubelet) -> None:
    client = install(kubelet)
    doctor = kubelet.named("kelson-0").execute("doctor")
    assert "Checked kelson-0, kelson-1, kelson-2." in doctor.stdout and "any " not in doctor.stdout, doctor
    scale(kubelet, client)
    undo_growth(client)
    lose_volume(kubelet, client)
    shrink_while_down(kubelet, client)
    lose_majority(kubelet, client)


def scale(kubelet: Kubelet, client: Client) -> None:
    certificates, first = kubelet.secret("kelson-peer-tls"), kubelet.named("kelson-0")
    # The second growth finds the volumes of removed members.
    for size, restarts in ((5, False), (3, False), (5, False), (1, True), (3, True)):
        follow(kubelet, "Scaling 1") if size == 5 else upgrade(f"replicaCount={size}")
        settle()
        assert first.has_address or restarts, "scaling between 3 and 5 has restarted a member"
        client.check(f"scaled to {size}", size)
        first = kubelet.named("kelson-0")
    assert kubelet.secret("kelson-peer-tls") == certificates


def undo_growth(client: Client) -> None:
    """Rolls back while one new pod has joined, and the other waits for its turn."""
    upgrade("replicaCount=1")
    settle()
    upgrade("replicaCount=3")
    wait("a second member", lambda: len(client.ready()) >= 2)
    run("helm rollback kelson")
    settle()
    client.check("rolled back a growth", 1)
    upgrade("replicaCount=3")
    settle()


def shrink_while_down(kubelet: Kubelet, client: Client) -> None:
    run("kubectl scale statefulset kelson --replicas=0")
    wait("no pods", lambda: not kubelet.running())
    upgrade("replicaCount=1", fails=True)
    assert "do not stop them" in hook_log(kubelet)
    run("kubectl scale statefulset kelson --replicas=3")
    client.check("refused a scale-down without running pods", 3)


def lose_majority(kubelet: Kubelet, client: Client) -> None:
    client.stop()
    client.check("before the loss of two volumes", 3)
    run("kubectl delete pvc data-kelson-0 data-kelson-1 --wait=false")
    delete_pods("kelson-0 kelson-1")
    follow(kubelet, "A lost majority 1")
    restart_all_pods(kubelet)
    client.check("forced the survivor", 1)
    follow(kubelet, "A lost majority 2")
    restart_all_pods(kubelet)
    client.start()
    client.check("recovered from the loss of two volumes", 3)


def lose_volume(kubelet: Kubelet, client: Client) -> None:
    before = client.check("before the loss of a volume", 3)
    old = uids("kelson-0")
    follow(kubelet, "A lost volume 1")
    wait_until_gone(old)
    assert len(client.check("lost the volume of the first pod", 3) & before) == 2
