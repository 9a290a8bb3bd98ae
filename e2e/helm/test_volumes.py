"""Larger volumes, volume snapshots, another encryption key and other certificates."""

import base64
import hashlib
import ssl

import pytest

from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long

USES = ("peer", "server", "client")


def test_grow(release, namespace, client):
    pods = release.uids()
    release.follow("Growing the volumes 1", SIZE="20Gi")
    release.settle()
    client.check("grew the volumes", 3)
    assert release.uids() == pods, "a pod was restarted"
    claims = [namespace.get(f"persistentvolumeclaims/data-kelson-{number}") for number in range(3)]
    claims += namespace.get("statefulsets/kelson", "apis/apps/v1")["spec"]["volumeClaimTemplates"]
    assert {claim["spec"]["resources"]["requests"]["storage"] for claim in claims} == {"20Gi"}


def test_restore_snapshots(release, namespace, client):
    """The snapshots are taken during writes, with a restart between them, so that the first is an old copy to the others."""
    kept = set(client.acknowledged)
    namespace.reserve_copy("kelson-0", "data-kelson-0")
    namespace.delete_pods("kelson-0")
    client.check("restarted the first pod after its snapshot", 3)
    for number in (1, 2):
        namespace.reserve_copy(f"kelson-{number}", f"data-kelson-{number}")
    client.stop()
    eventually("a later write", lambda: client.call("kv/put", {"key": "bGF0ZXI="}))
    client.acknowledged = kept

    # The newest copy starts last, and has writes that the others lack.
    namespace.keep_pending("kelson-2")
    release.follow("From volume snapshots 1", SIZE="10Gi", SNAPSHOT="nightly")
    for number in range(3):
        assert namespace.get(f"persistentvolumeclaims/data-kelson-{number}")["spec"]["dataSource"]["name"] == f"nightly-{number}"
    eventually("a quorum", lambda: len(client.ready()) == 2, interval=0.5)
    client.start()
    namespace.keep_pending(None)

    def has_other_history():
        return any("has another history" in log for log in namespace.logs("kelson-2"))

    eventually("the last pod", lambda: has_other_history() or len(client.ready()) == 3, interval=0.5)
    if has_other_history():
        release.run("kubectl delete pvc data-kelson-2 --wait=false")
        namespace.delete_pods("kelson-2")
    client.check("restored volume snapshots", 3)
    assert "kvs" not in eventually("a read", lambda: client.call("kv/range", {"key": "bGF0ZXI="}))
    release.follow("From volume snapshots 2")
    release.settle()
    client.check("removed the value `restored`", 3)


def test_rotate_key(release, namespace, client):
    old = namespace.secret("kelson-keys")["keys"].strip()
    release.follow("Rotating the encryption key 1")
    release.follow("Rotating the encryption key 2")
    release.settle()
    client.check("rotated the encryption key", 3)
    (new,) = namespace.secret("kelson-keys")["keys"].split()
    assert new != old
    new_id = hashlib.sha256(base64.b64decode(new)).hexdigest()[:16]
    for pod in client.ready():
        assert f'"keys":"{new_id}"' in namespace.logs(pod.name)[-1]


def serves_as(client, name):
    """Returns whether every pod presents a certificate for `name` that the client trusts."""
    try:
        for pod in client.ready():
            with client.connect(pod, name) as connection:
                connection.connect()
    except ssl.SSLCertVerificationError:
        return False
    return True


def test_reissue_certificate(release, namespace, client):
    # The name is a prefix of one that the certificate has.
    name, peer = f"kelson.{namespace.name}.svc.cluster", namespace.secret("kelson-peer-tls")
    assert not serves_as(client, name)
    release.upgrade(f"'tls.extraDnsNames={{{name}}}'")
    # The kubelet updates a mounted Secret within a minute or two.
    eventually("the new certificate", lambda: serves_as(client, name), interval=2)
    assert namespace.secret("kelson-peer-tls") == peer

    server = namespace.secret("kelson-server-tls")
    release.run("kubectl delete secret kelson-peer-tls")
    release.upgrade("replicaCount=3")
    assert namespace.secret("kelson-peer-tls") != peer and namespace.secret("kelson-server-tls") == server
    client.check("issued certificates again", 3)


def test_change_authority(release, namespace, client):
    """Moves to tls.source=existing in two rolling updates: the first trusts the new CA, and the second uses it."""
    new_key = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    # Python verifies strictly, and refuses a CA without a key usage.
    release.run(f"{new_key} -subj /CN=new -addext keyUsage=keyCertSign -keyout new.key -out new.crt")
    client.context.load_verify_locations(namespace.directory / "new.crt")
    for use in USES:
        (namespace.directory / use).mkdir()
        for name, contents in namespace.secret(f"kelson-{use}-tls").items():
            (namespace.directory / use / name).write_bytes(contents)
        release.run(f"""cat new.crt >> {use}/ca.crt; kubectl create secret generic trusting-{use} --from-file {use}
            {new_key} -CA new.crt -CAkey new.key -subj /CN=root -keyout {use}/tls.key -out {use}/tls.crt \
              -addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.kelson-members.{namespace.name}.svc.cluster.local'
            kubectl create secret generic issued-{use} --from-file {use}""")
    for step in ("trusting", "issued"):
        release.upgrade("tls.source=existing," + ",".join(f"tls.existing.{use}Secret={step}-{use}" for use in USES))
        release.settle()
    client.check("moved to another CA", 3)
