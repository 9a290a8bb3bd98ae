"""A stacked kubeadm control plane, whose nodes run etcd and kube-apiserver as static pods under a real kubelet and containerd.

kubeadm writes the certificates and the manifests. The kubelets are registered, so the static pods have mirror pods. To save time, the members
start together instead of joining one by one, and there is no controller manager, scheduler or pod network. kubernetes.py adds those.
"""

import re

from e2e.lab.hosts import Host, Lab
from e2e.lab.images import Image, image_of, kelson_image
from e2e.lab.kubeadm_api import API_PORT, Api, ApiError, ApiWriter, Json
from e2e.lab.kubeadm_node import (
    KUBELET_CONFIG,
    PKI,
    REGISTRY,
    component_image,
    install_node,
    kubernetes_version,
    link_programs,
    load_images,
    on_each,
    require_nodes,
    running_container,
    write_service,
    write_yaml,
)
from e2e.lab.tools import kelson, require
from e2e.lab.waiting import eventually

ETCD_IMAGE = f"{REGISTRY}/etcd:3.7.1-0"
KELSON_IMAGE = f"{REGISTRY}/kelson/etcd:3.7.1-kelson"
MANIFESTS = "/etc/kubernetes/manifests"
ADMIN_KUBECONFIG = "/etc/kubernetes/super-admin.conf"
KUBEADM_API = "kubeadm.k8s.io/v1beta4"
CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
BALANCER_ADDRESS = "10.0.0.99"
# It passes TCP through, and checks each API server at HAProxy's default interval of 2 s.
BALANCER_CONFIG = f"""global
  maxconn 1000
listen apiservers
  bind {BALANCER_ADDRESS}:{API_PORT}
  mode tcp
  balance roundrobin
  retries 1
  option redispatch
  timeout connect 5s
  timeout client 35s
  timeout server 35s
  timeout check 10s
  option httpchk
  http-check connect ssl
  http-check send meth GET uri /healthz
  http-check expect status 200
"""


def init_configuration(node: Host, endpoint: str, store_image: str, store_flags: dict[str, str]) -> list[Json]:
    """Returns the documents for `kubeadm init --config`. kubeadm requires the repository of `store_image` to end with /etcd."""
    repository, tag = store_image.split("/etcd:")
    flags = [{"name": name, "value": value} for name, value in store_flags.items()]
    cluster = {
        "kubernetesVersion": kubernetes_version(),
        "controlPlaneEndpoint": f"{endpoint}:{API_PORT}",
        "imageRepository": REGISTRY,
        # These keys take less time to generate than RSA's.
        "encryptionAlgorithm": "ECDSA-P256",
        "etcd": {"local": {"imageRepository": repository, "imageTag": tag, "extraArgs": flags}},
    }
    return [
        {"apiVersion": KUBEADM_API, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": node.address}},
        {"apiVersion": KUBEADM_API, "kind": "ClusterConfiguration", **cluster},
    ]


def copy_authorities(source: Host, target: Host) -> None:
    """Copies the keys that all control plane nodes share."""
    for name in ("ca", "front-proxy-ca", "etcd/ca", "sa"):
        for file in (source.root / PKI[1:]).glob(f"{name}.*"):
            target.write(f"/{file.relative_to(source.root)}", file.read_bytes(), 0o600)


def start_balancer(lab: Lab, nodes: list[Host]) -> str:
    """Starts an HAProxy for the API servers of `nodes` on a host of its own, and returns its address."""
    balancer = lab.add_host("balancer", BALANCER_ADDRESS)
    servers = "".join(f"  server {node.name} {node.address}:{API_PORT} check verify none\n" for node in nodes)
    balancer.write("/etc/haproxy/haproxy.cfg", BALANCER_CONFIG + servers)
    write_service(balancer, "haproxy", "haproxy -db -f /etc/haproxy/haproxy.cfg")
    balancer.run("systemctl daemon-reload; systemctl enable --quiet --now haproxy")
    return balancer.address


class ControlPlane:
    """Builds a control plane on etcd, or on another `store_image`, and waits until its mirror pods are ready.

    The nodes are m1 to m`size` at 10.0.0.1 and so on. With more than one node, an HAProxy on a host of its own is the controlPlaneEndpoint.
    Each kubelet talks to its own node's API server, unless `kubelets_use_balancer`, which is what older releases of kubeadm set up.
    The workstation has `kelson`, and `kubectl` with an administrator's kubeconfig. The nodes have ETCD_IMAGE and KELSON_IMAGE.
    """

    def __init__(
        self, lab: Lab, size: int, *, kubelets_use_balancer: bool = False, store_image: str = ETCD_IMAGE, store_flags: dict[str, str] | None = None
    ) -> None:
        require_nodes()
        require("etcd", *(["haproxy"] if size > 1 else []))
        self.lab = lab
        self.workstation, self.nodes = lab.create_hosts(size)
        self.address = start_balancer(lab, self.nodes) if size > 1 else self.nodes[0].address
        on_each(self.nodes, install_node)
        self.load(image_of(ETCD_IMAGE, "etcd"), kelson_image(kelson(), KELSON_IMAGE), component_image("kube-apiserver"))
        self._write_certificates(store_image, store_flags or {})
        on_each(self.nodes, lambda node: self._start_node(node, self.address if kubelets_use_balancer else node.address))

        self.kubeconfig = (self.nodes[0].root / ADMIN_KUBECONFIG[1:]).read_text()
        link_programs(self.workstation, "kubectl")
        self.workstation.write("/root/.kube/config", self.kubeconfig, 0o600)
        self.api = Api(self.workstation, self.address, self.kubeconfig)
        self.wait_until_settled(store_image)
        # The API server belongs to this group when it calls a kubelet for `kubectl exec` or `kubectl logs`.
        self.workstation.run("kubectl create clusterrolebinding admins --clusterrole cluster-admin --group kubeadm:cluster-admins")

    def load(self, *images: Image) -> None:
        """Imports more images on all nodes."""
        load_images(self.nodes, *images)

    def start_controllers(self) -> None:
        """Adds the static pods of the controller manager and the scheduler to all nodes."""
        self.load(*map(component_image, CONTROLLERS))
        phases = [f"{phase} {name.removeprefix('kube-')}" for name in CONTROLLERS for phase in ("kubeconfig", "control-plane")]
        on_each(self.nodes, lambda node: _run_phases(node, *phases))
        eventually("the controllers", lambda: all(running_container(node, name) for node in self.nodes for name in CONTROLLERS), interval=1)

    def writer(self) -> ApiWriter:
        """Returns a client that writes through the controlPlaneEndpoint during a `with` block."""
        return ApiWriter(self.api)

    def store_images(self) -> list[str | None]:
        """Returns for each node the image that the store's container runs from, or None if it is not running."""
        containers = [running_container(node, "etcd") for node in self.nodes]
        return [container["image"]["image"] if container else None for container in containers]

    def wait_until_settled(self, store_image: str, timeout: float = 300) -> None:
        """Waits until each node has ready mirror pods of kube-apiserver and of a store with `store_image`."""

        def is_settled() -> bool:
            pods = self.api.items("api/v1/namespaces/kube-system/pods")
            ready = [status["image"] for pod in pods for status in pod["status"].get("containerStatuses", []) if status["ready"]]
            return all(ready.count(image) == len(self.nodes) for image in (store_image, component_image("kube-apiserver").names[0]))

        eventually(f"ready mirror pods of kube-apiserver and {store_image}", is_settled, timeout, interval=1, tolerate=ApiError)

    def _write_certificates(self, store_image: str, store_flags: dict[str, str]) -> None:
        flags = {"initial-cluster": ",".join(f"{node.name}=https://{node.address}:2380" for node in self.nodes), **store_flags}
        for node in self.nodes:
            write_yaml(node, "/root/kubeadm.yaml", *init_configuration(node, self.address, store_image, flags))
        first, *others = self.nodes
        _run_phases(first, "certs all", "kubeconfig super-admin")
        for node in others:
            copy_authorities(first, node)

    def _start_node(self, node: Host, api_address: str) -> None:
        _run_phases(node, "certs all", "kubeconfig kubelet", "etcd local", "control-plane apiserver")
        kubeconfig = node.root / "etc/kubernetes/kubelet.conf"
        kubeconfig.write_text(re.sub("server: .*", f"server: https://{api_address}:{API_PORT}", kubeconfig.read_text()))
        write_yaml(node, "/var/lib/kubelet/config.yaml", KUBELET_CONFIG)
        node.run("systemctl start kubelet")


def _run_phases(node: Host, *phases: str) -> None:
    node.run("\n".join(f"kubeadm init phase {phase} --config /root/kubeadm.yaml" for phase in phases))
