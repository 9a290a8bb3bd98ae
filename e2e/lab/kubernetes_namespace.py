"""One scenario's share of a Kubernetes cluster: a namespace, and a directory on the workstation in which kubectl and Helm run."""

import base64
import subprocess
from dataclasses import dataclass
from datetime import datetime
from fnmatch import fnmatch
from pathlib import Path
from typing import Self
from urllib.parse import quote

import yaml

from e2e.lab.hosts import COMMAND_TIMEOUT_SECONDS
from e2e.lab.kubeadm_api import Json
from e2e.lab.kubernetes import KEEP_PENDING, Cluster
from e2e.lab.waiting import eventually


@dataclass(frozen=True)
class Pod:
    """A pod at one moment. The fields about a container describe its first one."""

    name: str
    uid: str
    address: str
    container: Json
    container_id: str
    started_at: float
    """The Unix time at which the container has started, or 0 if it is not running."""
    is_ready: bool
    """A pod that is being deleted is not ready."""

    @classmethod
    def parse(cls, pod: Json) -> Self:
        metadata, status = pod["metadata"], pod["status"].get("containerStatuses", [{}])[0]
        running = status.get("state", {}).get("running")
        return cls(
            name=metadata["name"],
            uid=metadata["uid"],
            address=pod["status"].get("podIP", ""),
            container=pod["spec"]["containers"][0],
            container_id=status.get("containerID", "").rpartition("/")[2],
            started_at=datetime.fromisoformat(running["startedAt"]).timestamp() if running else 0,
            is_ready=status.get("ready", False) and "deletionTimestamp" not in metadata,
        )

    @property
    def is_running(self) -> bool:
        return bool(self.started_at)


class Namespace:
    """A namespace that exists during a `with` block, and enforces the Pod Security level `restricted`."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.name, self._api = cluster, name, cluster.api
        self.directory = cluster.workstation.home / name

    def __enter__(self) -> Self:
        self._api.create("api/v1/namespaces", {"metadata": {"name": self.name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        self.cluster.add_spare_volumes()
        config = yaml.safe_load(self.cluster.kubeconfig)
        config["contexts"][0]["context"]["namespace"] = self.name
        self.cluster.workstation.write(f"/root/{self.name}/kubeconfig", yaml.safe_dump(config), 0o600)
        eventually("the default service account", lambda: self.get("serviceaccounts/default"))
        return self

    def __exit__(self, *_: object) -> None:
        state = self.run("kubectl get pods,statefulsets,jobs,persistentvolumeclaims,events --output wide")
        (self.cluster.lab.journals / f"namespace-{self.name}.log").write_text(state)
        self._api.request("DELETE", f"api/v1/namespaces/{self.name}")

    def run(self, script: str, fails: bool = False) -> str:
        """Runs a Bash script in `directory`, up to its first failure. Returns its output, with the error output if the script `fails`."""
        home = f"/root/{self.name}"
        command = self.cluster.workstation.command(f"KUBECONFIG={home}/kubeconfig", "bash", "-eo", "pipefail", "-c", f"cd {home}\n{script}")
        ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=COMMAND_TIMEOUT_SECONDS)
        assert (ended.returncode != 0) == fails, f"this script has exited with {ended.returncode}:\n{script}\n{ended.stdout}{ended.stderr}"
        return ended.stdout + (ended.stderr if fails else "")

    def get(self, path: str, group: str = "api/v1") -> Json | None:
        return self._api.get(f"{group}/namespaces/{self.name}/{path}")

    def create(self, resource: str, body: Json) -> None:
        self._api.create(f"api/v1/namespaces/{self.name}/{resource}", body)

    def secret(self, name: str) -> dict[str, bytes]:
        secret = self._api.request("GET", f"api/v1/namespaces/{self.name}/secrets/{name}")
        return {key: base64.b64decode(value) for key, value in secret["data"].items()}

    def pods(self, selector: str = "") -> list[Pod]:
        return [Pod.parse(pod) for pod in self._api.items(f"api/v1/namespaces/{self.name}/pods?labelSelector={quote(selector)}")]

    def pod(self, name: str) -> Pod | None:
        pod = self.get(f"pods/{name}")
        return Pod.parse(pod) if pod else None

    def logs(self, pattern: str) -> list[str]:
        """Returns the log of each present or former pod whose name matches the shell pattern, from the oldest pod to the newest."""
        directories = [directory for key, directory in self.cluster.pod_logs().items() if fnmatch(key, f"{self.name}_{pattern}_*")]
        return ["".join(file.read_text(errors="replace") for file in sorted(directory.iterdir())) for directory in directories]

    def keep_pending(self, pattern: str | None) -> None:
        """From now on, gives no node to the pods whose names contain the regular expression. None releases them."""
        self._api.request("PATCH", f"api/v1/namespaces/{self.name}", {"metadata": {"annotations": {KEEP_PENDING: pattern}}})

    def wait_until_running(self, name: str) -> Pod:
        return eventually(f"{name} to run", lambda: pod if (pod := self.pod(name)) and pod.is_running else None, interval=0.5)

    def wait_until_gone(self, uids: set[str]) -> None:
        """Waits for the end of these pods. kubectl's own wait can mistake a pod's successor for the pod, and never end."""
        eventually("the end of the old pods", lambda: uids.isdisjoint(pod.uid for pod in self.pods()), interval=0.5)

    def delete_pods(self, *names: str, flags: str = "") -> None:
        old = {pod.uid for pod in self.pods() if pod.name in names}
        self.run(f"kubectl delete pod --wait=false {flags} {' '.join(names)}")
        self.wait_until_gone(old)

    def volume(self, claim: str) -> Path:
        """Waits until a claim is bound, and returns its volume's directory on the real machine."""
        return self.cluster.node.root / self._volume_on_node(claim)[1:]

    def reserve_copy(self, pod: str, claim: str) -> None:
        """Copies the volume of `claim` while `pod` is suspended. The next claim of that name gets the copy.

        This takes the place of a CSI driver's volume snapshot.
        """
        source, container = self._volume_on_node(claim), self.wait_until_running(pod).container_id
        copy = self.cluster.add_volume(reserved_for={"namespace": self.name, "name": claim})
        self.cluster.node.run(f"""pid=$(crictl inspect --output go-template --template '{{{{.info.pid}}}}' {container})
            kill -STOP "$pid"; sleep 0.2; cp --archive {source}/. {copy}; kill -CONT "$pid" """)

    def _volume_on_node(self, claim: str) -> str:
        def volume_name() -> str | None:
            found = self.get(f"persistentvolumeclaims/{claim}")
            return found["spec"].get("volumeName") if found else None

        name = eventually(f"a volume for {claim}", volume_name, interval=0.5)
        return str(self._api.request("GET", f"api/v1/persistentvolumes/{name}")["spec"]["local"]["path"])
