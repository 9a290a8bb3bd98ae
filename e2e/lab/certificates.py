"""A CA and the certificate that all peers share, made with `openssl ca`, which can set an expiry to the second."""

import time
from pathlib import Path

from hosts import HUB_ADDRESS, Host
from sandbox import command

CONFIGURATION = """
[ca]
default_ca = peers
[peers]
database = pki/index
new_certs_dir = pki
certificate = pki/ca.crt
private_key = pki/ca.key
rand_serial = yes
unique_subject = no
default_md = sha256
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
keyUsage = digitalSignature
extendedKeyUsage = serverAuth, clientAuth
subjectAltName = {names}
"""
DAY_SECONDS = 86400


def timestamp(seconds: float) -> str:
    return time.strftime("%y%m%d%H%M%SZ", time.gmtime(seconds))


class Certificates:
    FLAGS = (
        "--peer-cert-file=pki/peer.crt",
        "--peer-key-file=pki/peer.key",
        "--peer-trusted-ca-file=pki/ca.crt",
        "--peer-client-cert-auth",
    )

    def __init__(self, hosts: list[Host], lifetime_seconds: int) -> None:
        Path("pki").mkdir()
        Path("pki/index").touch()
        names = ", ".join(f"DNS:{host.name}, IP:{host.peer_address}, IP:{host.client_address}" for host in hosts)
        # A balancer listens on the hub's address.
        Path("pki/ca.cnf").write_text(CONFIGURATION.format(names=f"{names}, IP:{HUB_ADDRESS}"))
        request = ["openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        command(*request, "-x509", "-subj", "/CN=ca", "-keyout", "pki/ca.key", "-out", "pki/ca.crt")
        command(*request, "-subj", "/CN=peer", "-keyout", "pki/peer.key", "-out", "pki/peer.csr")
        self.issue(lifetime_seconds)

    def issue(self, lifetime_seconds: int) -> None:
        """Replaces the certificate, and sets `expiry` to its end in Unix time. Both servers reload it when they need it."""
        now = time.time()
        self.expiry = now + lifetime_seconds
        period = ["-startdate", timestamp(now - 60), "-enddate", timestamp(self.expiry)]
        files = ["-config", "pki/ca.cnf", "-in", "pki/peer.csr", "-out", "pki/new.crt"]
        command("openssl", "ca", "-batch", "-notext", *period, *files)
        Path("pki/new.crt").replace("pki/peer.crt")
