"""Scenario: larger volumes, volume snapshots, another encryption key and other certificates."""

import base64
import hashlib
import json
import socket
import ssl
from pathlib import Path

from client import Client
from cluster import delete_pods, run, settle, uids, upgrade, wait
from kubelet import Kubelet, Pod
from manual import follow
from release import install

SIZE = "20Gi"


def scenario(kubelet: Kubelet) -> None:
    client = install(kubelet)
    grow(kubelet, client)
    restore_snapshots(kubelet, client)
    rotate_key(kubelet, client)
    reissue_certificate(kubelet, client)
    change_authority(kubelet, client)


def grow(kubelet: Kubelet, client: Client) -> None:
    pods = uids()
    follow(kubelet, "Growing the volumes 1", SIZE=SIZE)
    settle()
    client.check("grew the volumes", 3)
    assert uids() == pods, "a pod was restarted"
    claims = [kubelet.api.call(f"persistentvolumeclaims/data-kelson-{number}") for number in range(3)]
    claims += json.loads(run("kubectl get statefulset kelson --output json"))["spec"]["volumeClaimTemplates"]
    assert {claim["spec"]["resources"]["requests"]["storage"] for claim in claims} == {SIZE}


def restore_snapshots(kubelet: Kubelet, client: Client) -> None:
    """The snapshots are taken during writes, with a restart between them, so that the first is an old copy to the others."""
    kept = set(client.acknowledged)
    kubelet.snapshot(kubelet.named("kelson-0"), "nightly-0")
    delete_pods("kelson-0")
    client.check("restarted the first pod after its snapshot", 3)
    for number in (1, 2):
        kubelet.snapshot(kubelet.named(f"kelson-{number}"), f"nightly-{number}")
    client.stop()
    wait("a later write", lambda: client.call("kv/put", {"key": "bGF0ZXI="}))
    client.acknowledged = kept

    # The newest copy starts last, and has writes that the others lack.
    kubelet.pending = "kelson-2"
    follow(kubelet, "From volume snapshots 1", SIZE=SIZE, SNAPSHOT="nightly")
    wait("a quorum", lambda: len(client.ready()) == 2)
    client.start()
    kubelet.pending = None

    def has_other_history() -> bool:
        return any(pod.name == "kelson-2" and "has another history" in log(pod) for pod in kubelet.running())

    wait("the last pod", lambda: has_other_history() or len(client.ready()) == 3)
    if has_other_history():
        run("kubectl delete pvc data-kelson-2 --wait=false")
        delete_pods("kelson-2")
    client.check("restored volume snapshots", 3)
    assert "kvs" not in wait("a read", lambda: client.call("kv/range", {"key": "bGF0ZXI="}))
    follow(kubelet, "From volume snapshots 2")
    settle()
    client.check("removed the value `restored`", 3)


def log(pod: Pod) -> str:
    path = pod.directory / "log"
    return path.read_text() if path.exists() else ""


def rotate_key(kubelet: Kubelet, client: Client) -> None:
    old = kubelet.secret("kelson-keys")["keys"].strip()
    follow(kubelet, "Rotating the encryption key 1")
    follow(kubelet, "Rotating the encryption key 2")
    settle()
    client.check("rotated the encryption key", 3)
    (new,) = kubelet.secret("kelson-keys")["keys"].split()
    new_id = hashlib.sha256(base64.b64decode(new)).hexdigest()[:16]
    assert new != old and all(f'"keys":"{new_id}"' in log(pod) for pod in client.ready())


def serves_as(client: Client, name: str) -> bool:
    """Whether every pod presents a certificate for `name` that the client trusts."""
    try:
        for pod in client.ready():
            client.context.wrap_socket(socket.create_connection((pod.address, 2379)), server_hostname=name).close()
    except ssl.SSLCertVerificationError:
        return False
    return True


def reissue_certificate(kubelet: Kubelet, client: Client) -> None:
    # The name is a prefix of one that the certificate has.
    name, peer = "kelson.kelson.svc.cluster", kubelet.secret("kelson-peer-tls")
    assert not serves_as(client, name)
    upgrade(f"'tls.extraDnsNames={{{name}}}'")
    kubelet.sync_secrets()
    wait("the new certificate", lambda: serves_as(client, name))
    assert kubelet.secret("kelson-peer-tls") == peer

    server = kubelet.secret("kelson-server-tls")
    run("kubectl delete secret kelson-peer-tls")
    upgrade("replicaCount=3")
    assert kubelet.secret("kelson-peer-tls") != peer and kubelet.secret("kelson-server-tls") == server
    client.check("issued certificates again", 3)


def change_authority(kubelet: Kubelet, client: Client) -> None:
    """Moves to tls.source=existing in two rolling updates: the first trusts the new CA, and the second uses it."""
    new_key = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    run(f"{new_key} -subj /CN=new -keyout new.key -out new.crt")
    client.context.load_verify_locations("new.crt")
    for use in ("peer", "server", "client"):
        Path(use).mkdir()
        for name, contents in kubelet.secret(f"kelson-{use}-tls").items():
            Path(use, name).write_bytes(contents)
        run(f"""cat new.crt >> {use}/ca.crt; kubectl create secret generic trusting-{use} --from-file {use}
                {new_key} -CA new.crt -CAkey new.key -subj /CN=root -keyout {use}/tls.key -out {use}/tls.crt \
                  -addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.kelson-members.kelson.svc.cluster.local'
                kubectl create secret generic issued-{use} --from-file {use}""")
    for step in ("trusting", "issued"):
        upgrade("tls.source=existing," + ",".join(f"tls.existing.{use}Secret={step}-{use}" for use in ("peer", "server", "client")))
        settle()
    client.check("moved to another CA", 3)
