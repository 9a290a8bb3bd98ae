"""Starts Kubernetes' control plane, and runs Helm and kubectl against it."""

import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kubelet import Api, Kubelet, shell

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm"
NAMESPACE, SERVER, PASSWORD = "kelson", "https://127.0.0.1:6443", secrets.token_hex(8)


def run(script: str, fails: bool = False) -> str:
    """Runs a shell script, and returns its output."""
    ended = subprocess.run(["bash", "-eo", "pipefail", "-c", script], capture_output=True, text=True, check=False, timeout=360)
    assert (ended.returncode != 0) == fails, f"{script}\n{ended.stdout}{ended.stderr}"
    return ended.stdout + (ended.stderr if fails else "")


def wait(what: str, condition: Callable[[], Any], seconds: float = 180) -> Any:
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.3)
    return result


def start_control_plane(binary: Path) -> Api:
    token = secrets.token_hex(16)
    Path("tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run(f"""ip link set lo up; openssl genrsa -out accounts.key 2048
            kubectl config set-cluster test --server={SERVER} --insecure-skip-tls-verify
            kubectl config set-credentials admin --token={token}
            kubectl config set-context test --cluster=test --user=admin --namespace={NAMESPACE}; kubectl config use-context test""")
    shell(f"""{binary} --data-dir=store --unsafe-no-fsync > store.log 2>&1 &
              kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=10.77.0.1 \
                --cert-dir=. --token-auth-file=tokens.csv --service-cluster-ip-range=10.0.0.0/24 \
                --service-account-issuer=test --service-account-key-file=accounts.key \
                --service-account-signing-key-file=accounts.key > kube-apiserver.log 2>&1 &
              until kubectl get --raw /readyz > /dev/null 2>&1; do sleep 1; done
              kube-controller-manager --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 \
                --controllers=statefulset,job,garbagecollector,pvc-protection,serviceaccount,resourcequota > controllers.log 2>&1 &""")
    run(f"""kubectl create namespace {NAMESPACE}; kubectl label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted
            until kubectl get serviceaccount default; do sleep 1; done""")
    return Api(SERVER, token, NAMESPACE)


def upgrade(values: str, fails: bool = False) -> str:
    return run(f"helm upgrade kelson {CHART} --reuse-values --set {values}", fails)


def settle() -> None:
    run("kubectl rollout status statefulset --selector app.kubernetes.io/instance=kelson --timeout=3m")


def uids(which: str = "--selector app.kubernetes.io/component=member") -> set[str]:
    return set(run(f"kubectl get pod {which} --ignore-not-found --no-headers --output custom-columns=:.metadata.uid").split())


def wait_until_gone(old: set[str]) -> None:
    """Waits for the end of the pods with these uids. kubectl's own wait can mistake a pod's successor for it, and never end."""
    wait("the end of the old pods", lambda: old.isdisjoint(uids()))


def delete_pods(names: str) -> None:
    old = uids(names)
    run(f"kubectl delete pod --wait=false {names}")
    wait_until_gone(old)


def hook_log(kubelet: Kubelet) -> str:
    """Returns the log of the newest hook."""
    return ([pod for pod in list(kubelet.pods.values()) if "shrink" in pod.name][-1].directory / "log").read_text()
