"""A real kube-apiserver, as a plain process on top of a cluster in a sandbox."""

import secrets
import ssl
import subprocess
from pathlib import Path

from e2e.lab.faults.cluster import Cluster
from e2e.lab.faults.load import TIMEOUT_SECONDS
from e2e.lab.faults.network import HUB_ADDRESS
from e2e.lab.gateway import Endpoint, retry
from e2e.lab.processes import RunError, command

OBJECTS = "/api/v1/namespaces/default/configmaps"
STARTUP_SECONDS = 180


class Apiserver:
    """kube-apiserver on all members of a cluster. It knows them by address, as under kubeadm, and uses TLS if they offer it."""

    def __init__(self, binary: Path, cluster: Cluster) -> None:
        self._token = secrets.token_hex(16)
        Path("tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        command("openssl", "genrsa", "-out", "accounts.key", "2048")
        scheme, port = ("https", cluster.client_tls_port) if cluster.client_tls_port else ("http", 2379)
        self._arguments = [
            str(binary),
            "--etcd-servers=" + ",".join(f"{scheme}://{host.client_address}:{port}" for host in cluster.hosts),
            "--bind-address=127.0.0.1",
            f"--advertise-address={HUB_ADDRESS}",
            "--cert-dir=.",
            "--token-auth-file=tokens.csv",
            "--service-cluster-ip-range=10.79.0.0/24",
            "--service-account-issuer=test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        ]
        if cluster.client_tls_port:
            self._arguments += ["--etcd-cafile=pki/ca.crt", "--etcd-certfile=pki/peer.crt", "--etcd-keyfile=pki/peer.key"]

    def start(self) -> Endpoint:
        """Returns once kube-apiserver takes writes and reports that it is ready."""
        with Path("kube-apiserver.log").open("ab") as output:
            self._process = subprocess.Popen(self._arguments, stdout=output, stderr=output)
        # It makes its own certificate, and nothing else can listen in the sandbox.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        endpoint = Endpoint.at("https://127.0.0.1:6443", context, {"Authorization": f"Bearer {self._token}"})

        def probe() -> None:
            if self._process.poll() is not None:
                raise RunError(f"kube-apiserver exited with status {self._process.returncode}")
            # kube-apiserver takes writes before it has created its own objects, and is ready only afterwards.
            endpoint.call_for_text("/readyz", None, TIMEOUT_SECONDS)
            create(endpoint, f"probe-{secrets.token_hex(4)}")

        retry(probe, STARTUP_SECONDS)
        return endpoint

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def create(endpoint: Endpoint, name: str) -> None:
    endpoint.call(OBJECTS, {"metadata": {"name": name}, "data": {"name": name}}, TIMEOUT_SECONDS)
