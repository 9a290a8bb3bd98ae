#!/usr/bin/env python3
"""Tests deploy/kubernetes/bitnami-values.yaml: its command and probes on etcd's data, with the variables of Bitnami's chart.

    KELSON=<binary> [KELSON_ETCD_DIR=target/peers] bitnami.py

It needs root, ip and openssl, and runs in network, mount and process namespaces of its own. A pod is a process in a network
namespace. The test does not render the chart, so it does not check the values that only the chart reads.
"""

import http.client
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from lab import NAMESPACES, ROOT

VALUES = (ROOT / "deploy/kubernetes/bitnami-values.yaml").read_text()
TIMEOUT_SECONDS = 40
PASSWORD = "the-password-of-root"
AS_THE_CHARTS_USER = ["setpriv", "--reuid=1001", "--regid=1001", "--clear-groups"]
written: list[str] = []


def setting(pattern: str) -> str:
    """Returns the group of `pattern` in the values file."""
    match = re.search(pattern, VALUES, re.MULTILINE)
    assert match, f"the values file lacks {pattern}"
    return match[1]


def kelsons_command() -> list[str]:
    return [word.strip() for key in ("command", "args") for word in setting(rf"^{key}: \[(.*)\]").split(",") if word]


def run(script: str) -> str:
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


class Pod:
    def __init__(self, ordinal: int) -> None:
        self.name, self.address, self.process = f"etcd-{ordinal}", f"10.0.0.{ordinal + 1}", None
        self.host = f"{self.name}.etcd-headless.default.svc.cluster.local"
        self.volume, self.log = Path("/run", self.name), Path(f"/run/{self.name}.log")
        self.peer_url = f"http://{self.host}:2380"

    def create(self) -> None:
        run(f"""ip netns add {self.name}; ip link add {self.name} type veth peer name eth0 netns {self.name}
            ip link set {self.name} master bridge0 up; ip -n {self.name} address add {self.address}/24 dev eth0
            ip -n {self.name} link set eth0 up; ip -n {self.name} link set lo up; echo {self.address} {self.host} >> /etc/hosts""")
        self.replace_volume()

    def replace_volume(self) -> None:
        """Gives it an empty volume with the group and mode that `fsGroup` sets."""
        run(f"rm -rf {self.volume}; install -d -m 2775 -g 1001 {self.volume}")

    def variables(self) -> dict[str, str]:
        return {
            "ETCD_NAME": self.name,
            "ETCD_DATA_DIR": f"{self.volume}/data",
            "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
            "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
            "ETCD_ADVERTISE_CLIENT_URLS": f"http://{self.host}:2379,http://etcd.default.svc.cluster.local:2379",
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.peer_url,
            "ETCD_INITIAL_CLUSTER": ",".join(f"{pod.name}={pod.peer_url}" for pod in PODS),
            "ETCD_INITIAL_CLUSTER_TOKEN": "etcd-cluster-k8s",
            "ETCD_AUTH_TOKEN": "jwt,priv-key=/run/token.pem,sign-method=RS256,ttl=10m",
            # The chart sets these for its start script.
            "ETCD_ON_K8S": "yes",
            "ETCD_START_FROM_SNAPSHOT": "no",
            "ETCD_DISASTER_RECOVERY": "no",
            "ETCD_CLUSTER_DOMAIN": self.host.partition(".")[2],
            # Kubernetes sets these for a Service named etcd.
            "ETCD_PORT": "tcp://10.0.0.200:2379",
            "ETCD_SERVICE_HOST": "10.0.0.200",
        }

    def start(self, command: list[str], **variables: str) -> None:
        words = ["ip", "netns", "exec", self.name, *AS_THE_CHARTS_USER, *command]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(words, env=self.variables() | variables | {"PATH": os.environ["PATH"]}, stdout=log, stderr=log)

    def start_kelson(self, **variables: str) -> None:
        # Bitnami's script hides the password from etcd, but nothing hides it from Kelson.
        self.start(kelsons_command(), ETCD_ROOT_PASSWORD=PASSWORD, **variables)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def responds(self, path: str) -> bool:
        assert self.process.poll() is None, f"{self.name} has exited"
        connection = http.client.HTTPConnection(self.address, 2379, timeout=5)
        try:
            connection.request("GET", path)
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def passes(self, probe: str) -> bool:
        return self.responds(setting(rf"^custom{probe}Probe:\n(?: .*\n)*? +path: (\S+)"))

    def call(self, arguments: str) -> str:
        return run(f"kelson {arguments} --endpoints {self.address}:2379 --user root:{PASSWORD} --command-timeout 30s")


PODS = [Pod(ordinal) for ordinal in range(3)]


def serve(pods: list[Pod]) -> None:
    """Checks that each of `pods` becomes ready, has every key that was written, and requires a login. Each writes one more key."""
    for pod in pods:
        eventually(f"{pod.name} to be ready", lambda pod=pod: pod.passes("Readiness"))
        assert pod.passes("Liveness")
        assert pod.call("get --prefix key --keys-only").split() == written
        assert "user name is empty" in run(f"! kelson get key --endpoints {pod.address}:2379 2>&1")
        written.append(f"key{len(written):03}")
        pod.call(f"put {written[-1]} value")


def create_cluster() -> None:
    run("""mkdir -p run/bin; cp "$KELSON" run/bin/kelson; cp "$KELSON_ETCD_DIR/etcd" "$KELSON_ETCD_DIR/etcdutl" run/bin
        openssl genrsa -traditional -out run/token.pem 2048; chmod 644 run/token.pem
        mkdir etc; echo 127.0.0.1 localhost > etc/hosts; mount -n --bind etc /etc; mount -n --bind run /run
        ip link set lo up; ip link add bridge0 up type bridge; ip address add 10.0.0.100/24 dev bridge0""")
    os.chdir("/")
    os.environ["PATH"] = "/run/bin:/usr/sbin:/usr/bin"
    for pod in PODS:
        pod.create()
    for pod in PODS:
        pod.start(["etcd"])
    eventually("etcd", lambda: all(pod.responds("/health") for pod in PODS))
    for arguments in (f"user add root:{PASSWORD}", "role add root", "user grant-role root root", "auth enable"):
        run(f"kelson {arguments} --endpoints {PODS[0].address}:2379")


def the_image_is_that_of_the_other_deployment_files() -> None:
    image = ":".join(setting(rf"^  {key}: (\S+)") for key in ("repository", "tag"))
    assert f"image: {image}\n" in (ROOT / "deploy/docker/compose.yaml").read_text(), image


def the_first_pod_waits_alive_and_unready_while_etcd_serves() -> None:
    *others, first = PODS
    serve([first])
    first.kill()
    first.start_kelson()
    eventually("the liveness probe", lambda: first.passes("Liveness"))
    eventually("the wait", lambda: "waiting for a member before adopting" in first.log.read_text())
    serve(others)
    # The rollout must stop here, and the Service must send no client to this pod.
    assert first.passes("Liveness") and not first.passes("Readiness")


def a_rollback_works_while_the_first_pod_waits() -> None:
    first = PODS[-1]
    first.kill()
    first.start(["etcd"])
    serve([first])
    first.kill()
    first.start_kelson()


def deleting_the_other_pods_completes_the_move() -> None:
    members = PODS[0].call("member list")
    for pod in PODS[:-1]:
        pod.kill()
    for pod in PODS[:-1]:
        pod.start_kelson()
    serve(PODS)
    assert PODS[0].call("member list") == members
    for pod in PODS:
        assert (pod.volume / "data/member.etcd").is_dir()
        assert PASSWORD not in pod.log.read_text()


def a_pod_with_an_empty_volume_rejoins() -> None:
    # Before version 11, the chart sets the state after an upgrade.
    for pod, variables in [(PODS[0], {}), (PODS[1], {"ETCD_INITIAL_CLUSTER_STATE": "existing"})]:
        pod.kill()
        pod.replace_volume()
        pod.start_kelson(**variables)
        serve([pod])
        assert len(pod.call("member list").splitlines()) == len(PODS)


def etcd_serves_a_snapshot_on_new_volumes() -> None:
    PODS[0].call("snapshot save /run/back.db")
    run("chmod 644 /run/back.db")
    for pod in PODS:
        pod.kill()
        pod.replace_volume()
        flags = ["name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"]
        values = [f"--{flag}={pod.variables()['ETCD_' + flag.upper().replace('-', '_')]}" for flag in flags]
        run(" ".join([*AS_THE_CHARTS_USER, "etcdutl snapshot restore /run/back.db", *values]))
    for pod in PODS:
        pod.start(["etcd"])
    serve(PODS)


def run_inside() -> None:
    for test in (
        the_image_is_that_of_the_other_deployment_files,
        create_cluster,
        the_first_pod_waits_alive_and_unready_while_etcd_serves,
        a_rollback_works_while_the_first_pod_waits,
        deleting_the_other_pods_completes_the_move,
        a_pod_with_an_empty_volume_rejoins,
        etcd_serves_a_snapshot_on_new_volumes,
    ):
        try:
            test()
        except AssertionError:
            for pod in PODS:
                if pod.process:
                    print(f"{pod.name}:\n{pod.log.read_text()[-2000:]}")
            raise
        print(f"{test.__name__}: ok")


def main() -> None:
    if os.getpid() == 1:
        return run_inside()
    if "KELSON" not in os.environ or sys.argv[1:]:
        sys.exit(__doc__)
    os.environ.setdefault("KELSON_ETCD_DIR", str(ROOT / "target/peers"))
    variables = {name: str(Path(os.environ[name]).resolve()) for name in ("KELSON", "KELSON_ETCD_DIR")}
    command = [*NAMESPACES, sys.executable, "-uB", Path(__file__).resolve()]
    with tempfile.TemporaryDirectory(prefix="kelson-bitnami-") as scratch:
        sys.exit(subprocess.run(command, cwd=scratch, env=variables | {"PATH": os.environ["PATH"]}, umask=0o022, check=False).returncode)


if __name__ == "__main__":
    main()
