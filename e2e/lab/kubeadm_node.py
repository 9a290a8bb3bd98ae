"""Turns a host of the lab into a Kubernetes node, with containerd, the kubelet, kubeadm and crictl."""

import hashlib
import json
import subprocess
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import yaml

from e2e.lab.hosts import Host
from e2e.lab.images import Image, image_of
from e2e.lab.kubeadm_api import Json
from e2e.lab.tools import program, require

REGISTRY = "registry.example"
PAUSE_IMAGE = f"{REGISTRY}/pause:lab"
PKI = "/etc/kubernetes/pki"
DNS_ADDRESS = "10.96.0.10"
# The hosts have no cgroup controllers, and may not lower a process's OOM score.
CONTAINERD_CONFIG = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
disable_apparmor = true
disable_cgroup = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
"""
KUBELET_CONFIG: Json = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "staticPodPath": "/etc/kubernetes/manifests",
    "authentication": {"x509": {"clientCAFile": f"{PKI}/ca.crt"}},
    "clusterDNS": [DNS_ADDRESS],
    "clusterDomain": "cluster.local",
    "logging": {"verbosity": 2},
    # These settings let the kubelet run without cgroup controllers, and without access to the kernel's settings and log.
    "cgroupDriver": "cgroupfs",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": ["none"],
    "failSwapOn": False,
    "featureGates": {"KubeletInUserNamespace": True},
    "localStorageCapacityIsolation": False,
    "makeIPTablesUtilChains": False,
    # The disk is the real machine's. However full it is, images must stay, because they cannot be pulled again.
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
}
# The kubelet insists on these values. It sees them in plain files, and the real kernel keeps its own.
KERNEL_SETTINGS = {"kernel/panic": 10, "kernel/panic_on_oops": 1, "vm/overcommit_memory": 1}


@cache
def kubernetes_version() -> str:
    return subprocess.check_output([program("kubeadm"), "version", "--output", "short"], text=True).strip()


def component_image(name: str) -> Image:
    """Returns the image of a component such as kube-apiserver, under the name that kubeadm writes into its manifest."""
    return image_of(f"{REGISTRY}/{name}:{kubernetes_version()}", name)


def require_nodes() -> None:
    """Skips or fails the current test unless the programs of a node are installed."""
    require("containerd", "ctr", "runc", "crictl", "kubelet", "kubeadm", "kubectl", "kube-apiserver")


def on_each(hosts: Sequence[Host], action: Callable[[Host], object]) -> None:
    """Calls `action` for all hosts at the same time."""
    with ThreadPoolExecutor(len(hosts)) as threads:
        list(threads.map(action, hosts))


def link_programs(host: Host, *names: str) -> None:
    for name in names:
        (host.root / "usr/local/bin" / name).symlink_to(host.lab.share(program(name)))


def write_service(host: Host, name: str, command: str, settings: str = "", after: str = "") -> None:
    """Writes a unit that keeps `command` running. The caller reloads systemd and starts the unit."""
    unit = f"[Unit]\nAfter={after}\nStartLimitIntervalSec=0\n[Service]\nExecStart={command}\nRestart=always\nRestartSec=2\n{settings}"
    (host.root / f"etc/systemd/system/{name}.service").write_text(f"{unit}[Install]\nWantedBy=multi-user.target\n")


def write_yaml(host: Host, path: str, *documents: Json) -> None:
    host.write(path, yaml.safe_dump_all(documents))


def install_node(host: Host) -> None:
    """Starts containerd. The kubelet is enabled but not started, because kubeadm has yet to write its configuration."""
    link_programs(host, "crictl", "kubeadm", "kubectl", "kubelet")
    host.write("/etc/crictl.yaml", "runtime-endpoint: unix:///run/containerd/containerd.sock\ntimeout: 30\n")
    host.write("/etc/containerd/config.toml", CONTAINERD_CONFIG)
    write_service(host, "containerd", "containerd", "Type=notify\nDelegate=yes\nKillMode=process\nTimeoutStartSec=300\n")
    settings = "EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env\nExecStartPre=ln -sf null /dev/kmsg\n"
    for name, value in KERNEL_SETTINGS.items():
        host.write(f"/etc/lab/{name}", f"{value}\n")
        settings += f"ExecStartPre=mount --bind -o ro /etc/lab/{name} /proc/sys/{name}\n"
    flags = "--config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf"
    write_service(host, "kubelet", f"kubelet {flags} --node-ip={host.address} $KUBELET_KUBEADM_ARGS", settings, after="containerd.service")
    host.run("systemctl daemon-reload; systemctl enable --quiet containerd kubelet; systemctl start containerd")
    load_images([host], Image([PAUSE_IMAGE], {"sleep": program("sleep")}, ["sleep", "infinity"]))


def load_images(nodes: Sequence[Host], *images: Image) -> None:
    """Imports images into containerd on each node. They cannot be pulled, so a pod's pull policy must not be `Always`."""
    for image in images:
        archive = nodes[0].directory / f"image-{hashlib.sha256(repr(image).encode()).hexdigest()[:12]}.tar"
        image.save(archive)

        def load(node: Host, archive: str = str(archive)) -> None:
            with open(archive, "rb") as contents:
                command = node.command("ctr", "--namespace=k8s.io", "images", "import", "-")
                subprocess.run(command, stdin=contents, stdout=subprocess.DEVNULL, check=True)

        on_each(nodes, load)
        archive.unlink()


def running_container(node: Host, name: str) -> Json | None:
    """Returns the runtime's status of the running container `name`. Unlike a mirror pod, it is up to date, and needs no API."""
    for identifier in node.run(f"crictl ps --quiet --name '^{name}$'").split():
        return container_status(node, identifier)
    return None


def container_status(node: Host, identifier: str) -> Json:
    status: Json = json.loads(node.run(f"crictl inspect {identifier}"))["status"]
    return status
