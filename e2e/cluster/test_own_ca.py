"""Rescues of a cluster whose certificates and revocation list another tool maintains on the hosts."""

import time

import pytest

from e2e.lab.certificates import Authority
from e2e.lab.processes import command
from e2e.lab.site import install_by_hand
from e2e.lab.tools import kelson

pytestmark = pytest.mark.release

LIST = "/etc/kelson/own.crl"


def revocation_list(ca, days_ago):
    configuration, pem, der = ca.directory / "ca.records/root.cnf", ca.directory / "list.pem", ca.directory / "list.der"
    issued = time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() - days_ago * 86400))
    command("openssl", "ca", "-config", configuration, "-gencrl", "-crldays", "30", "-crl_lastupdate", issued, "-out", pem)
    command("openssl", "crl", "-in", pem, "-outform", "DER", "-out", der)
    return der.read_bytes()


def install_member(host, hosts, ca, revoked):
    install_by_hand(host, kelson())
    ca.issue(host.name, [host.address], 90 * 86400)
    for name, source in (("ca.crt", "ca.crt"), ("tls.crt", f"{host.name}.crt"), ("tls.key", f"{host.name}.key")):
        host.write(f"/etc/kelson/{name}", (ca.directory / source).read_bytes())
    host.write(LIST, revoked)
    peers = ",".join(f"{peer.name}=https://{peer.address}:2380" for peer in hosts)
    settings = {"NAME": host.name, "DATA_DIR": "/var/lib/kelson", "INITIAL_CLUSTER": peers, "CLIENT_CRL_FILE": LIST}
    settings |= dict.fromkeys(("LISTEN_PEER_URLS", "INITIAL_ADVERTISE_PEER_URLS"), f"https://{host.address}:2380")
    settings |= dict.fromkeys(("LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS"), f"https://{host.address}:2379")
    for side in ("", "PEER_"):
        files = {"CERT_FILE": "tls.crt", "KEY_FILE": "tls.key", "TRUSTED_CA_FILE": "ca.crt"}
        settings |= {f"{side}CLIENT_CERT_AUTH": "true", **{side + name: f"/etc/kelson/{file}" for name, file in files.items()}}
    host.write("/etc/kelson/kelson.env", "".join(f"ETCD_{name}={value}\n" for name, value in settings.items()))
    host.run("systemctl enable kelson; systemctl start --no-block kelson")


def test_a_recreated_member_gets_no_older_revocation_list(lab, scratch):
    workstation, hosts = lab.create_hosts(3)
    ca = Authority(scratch / "pki")
    ca.issue("root", [], 90 * 86400)
    oldest, pulled, newest = (revocation_list(ca, days_ago) for days_ago in (3, 2, 1))
    for name in ("ca.crt", "root.crt", "root.key"):
        workstation.write(f"/root/{name}", (ca.directory / name).read_bytes(), 0o600)
    for host in hosts:
        install_member(host, hosts, ca, pulled)
    for host in hosts:
        host.run("systemctl start kelson")
    workstation.run("kelson cluster pull prod 10.0.0.1 --cacert ca.crt --cert root.crt --key root.key --yes; cd prod")
    workstation.run(". ./cluster.env; kelson put key value; kelson snapshot save ~/backup.db")

    # The second host still has the cluster directory's list, which must not make the first host's look outdated.
    hosts[0].write(LIST, newest)
    hosts[2].write(LIST, oldest)
    workstation.run("kelson cluster restore . ~/backup.db --yes")
    assert [(host.root / LIST[1:]).read_bytes() for host in hosts] == [newest, pulled, pulled]
