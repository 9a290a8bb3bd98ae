#!/usr/bin/env python3
"""A real kube-apiserver creates objects while DNS is down and the leader dies.

Its three members have host names and are a round trip of 100 ms apart. Writes must resume while DNS is still down, and
every acknowledged object must be listed. It needs root, ip, unshare and openssl. The logs of a failure are kept.
"""

import argparse
import http.client
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from cluster import Cluster
from gateway import CallError, Endpoint, retry
from hosts import HUB_ADDRESS
from load import TIMEOUT_SECONDS, Writer, longest_gap
from sandbox import RunError, Sandboxes, command
from situations import Environment
from trial import await_writes, log

TARGET = Path(__file__).resolve().parents[2] / "target"
ENVIRONMENT = Environment(round_trip_ms=100, has_names=True)
OBJECTS = "/api/v1/namespaces/default/configmaps"
STARTUP_SECONDS = 180
# The length of each phase: healthy, without DNS, and without DNS or the old leader.
HEALTHY_SECONDS, NO_DNS_SECONDS, NO_LEADER_SECONDS = 5, 5, 15
PATIENCE_SECONDS = 30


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
        connect = partial(http.client.HTTPSConnection, "127.0.0.1", 6443, context=context)
        endpoint = Endpoint(connect, {"Authorization": f"Bearer {self._token}"})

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


def run(binaries: tuple[Path, Path]) -> tuple[str, list[str]]:
    """Takes the store and kube-apiserver, and returns a summary and the failures."""
    cluster = Cluster(binaries[0], ENVIRONMENT)
    cluster.prepare()
    endpoint = Apiserver(binaries[1], cluster).start()
    writer = Writer("object-", partial(create, endpoint))
    if not await_writes([writer], time.monotonic(), 0, PATIENCE_SECONDS):
        raise RunError("no write succeeded before the measurement")

    start = time.monotonic()
    time.sleep(HEALTHY_SECONDS)
    log("DNS falls silent")
    cluster.name_server.state = "silent"
    time.sleep(NO_DNS_SECONDS)
    leader = retry(partial(find_leader, cluster), PATIENCE_SECONDS)
    log(f"kill m{leader}")
    cluster.members[leader].stop(signal.SIGKILL)
    killed = time.monotonic()
    time.sleep(NO_LEADER_SECONDS)
    has_resumed = await_writes([writer], start, killed, PATIENCE_SECONDS)
    gap, _ = longest_gap([writer], start, time.monotonic())
    writer.stopped.set()

    failures = []
    if not has_resumed:
        failures.append("writes did not resume")
        # Lets the list show whether anything was lost as well.
        cluster.heal()
    writes = list(writer.writes)
    listed = retry(partial(endpoint.call, OBJECTS, None, TIMEOUT_SECONDS), PATIENCE_SECONDS)["items"]
    if missing := {write.key for write in writes} - {item["metadata"]["name"] for item in listed}:
        failures.append(f"{len(missing)} acknowledged objects are not listed, such as {min(missing)}")
    summary = (
        f"{len(writes)} objects acknowledged, {sum(write.sent > killed for write in writes)} of them after the leader's "
        f"death, {len(missing)} missing; longest gap {'' if has_resumed else '>'}{gap:.1f} s"
    )
    return summary, failures + cluster.violations()


def find_leader(cluster: Cluster) -> int:
    leader = cluster.leader()
    if leader is None:
        raise CallError("there is no leader")
    return leader


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = partial(parser.add_argument, type=Path, metavar="PATH")
    add("--server", default=TARGET / "release/kelson", help="Kelson or etcd (default: target/release/kelson)")
    add("--kube-apiserver", default=TARGET / "tools/k8s/bin/kube-apiserver", help="default: in target/tools/k8s/bin")
    parser.add_argument("--keep", action="store_true", help="also keep the logs of a run that passes")
    arguments = parser.parse_args()
    binaries = (arguments.server.resolve(), arguments.kube_apiserver.resolve())
    for binary in binaries:
        if not shutil.which(binary):
            parser.error(f"{binary} is not an executable file")

    logs = Path(tempfile.mkdtemp(prefix="kelson-outages-"))
    failures: list[str] = []
    try:
        with Sandboxes() as sandboxes:
            summary, failures = sandboxes.call(run, binaries, logs / "apiserver")
        print(summary)
    except RunError as error:
        failures = [str(error)]
    except KeyboardInterrupt:
        return 130
    finally:
        if failures or arguments.keep:
            print(f"logs: {logs}")
        else:
            shutil.rmtree(logs)
    for failure in failures:
        print(f"FAILED: {failure}")
    print("0 passed, 1 failed" if failures else "1 passed, 0 failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
