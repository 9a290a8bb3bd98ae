"""A Kubernetes cluster of one node that can run the Helm chart.

On top of kubeadm.py's control plane, the node runs the controller manager, the scheduler, kube-proxy and CoreDNS as systemd units. Pods share
a bridge, and claims get local volumes, to which the kubelet applies fsGroup. Resource limits and NetworkPolicies have no effect.
"""

import os
import threading
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Self

from e2e.lab.hosts import Lab
from e2e.lab.images import Image
from e2e.lab.kubeadm import ADMIN_KUBECONFIG, ControlPlane
from e2e.lab.kubeadm_api import Json
from e2e.lab.kubeadm_node import (
    DNS_ADDRESS,
    PKI,
    link_programs,
    write_service,
    write_yaml,
)
from e2e.lab.tools import require
from e2e.lab.waiting import eventually

COMPONENTS = ("kube-controller-manager", "kube-scheduler", "kube-proxy", "coredns")
POD_RANGE = "10.244.0.0/16"
SERVICE_RANGE = "10.96.0.0/12"
# There are two name servers with a cache each, because kubeadm runs two replicas.
DNS_PORTS = (5301, 5302)
# Only the names in this namespace are cached, for CoreDNS's usual 30 s. Elsewhere the cache would only make the scenarios slower.
NAMESPACE_WITH_DNS_CACHE = "dns-cache"
# An annotation of a namespace. The pods whose names match its regular expression get no node.
KEEP_PENDING = "lab/keep-pending"
SPARE_VOLUMES = 24


class Cluster:
    """The constructor builds the cluster. During a `with` block, the logs of all pods are kept in the lab's journals."""

    def __init__(self, lab: Lab) -> None:
        require(*COMPONENTS, "helm", "iptables-legacy", "/usr/lib/cni/bridge")
        self._control_plane = ControlPlane(lab, 1)
        self.lab, self.api, self.kubeconfig = lab, self._control_plane.api, self._control_plane.kubeconfig
        self.workstation, self.node = self._control_plane.workstation, self._control_plane.nodes[0]
        self._images: list[Image] = []
        self._volume_numbers = count()
        # The kept logs of each pod, by NAMESPACE_NAME_UID, in the order in which the pods have started.
        self._logs: dict[str, Path] = {}
        self._image_lock, self._log_lock = threading.Lock(), threading.Lock()
        self._stopping, self._log_keeper = threading.Event(), threading.Thread(target=self._keep_logs, daemon=True)

        link_programs(self.workstation, "helm")
        self._configure_network()
        self._start_components()
        self._create_dns_service()
        self._create_scheduling_policy()
        default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        storage = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True}
        self.api.create("apis/storage.k8s.io/v1/storageclasses", {"metadata": default, **storage})
        eventually("the node to accept pods", lambda: not self.api.items("api/v1/nodes")[0]["spec"].get("taints"), interval=1)
        eventually("kube-proxy's rules", lambda: "kube-dns:dns" in self.node.run("iptables-save"), interval=1)

    def __enter__(self) -> Self:
        self._log_keeper.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._log_keeper.join()

    def load(self, *images: Image) -> None:
        """Imports those images that the node does not have yet."""
        with self._image_lock:
            for image in images:
                if image not in self._images:
                    self._control_plane.load(image)
                    self._images.append(image)

    def add_spare_volumes(self) -> None:
        """Replaces the volumes that claims have taken. A volume serves only one claim."""
        spare = [volume for volume in self.api.items("api/v1/persistentvolumes") if "claimRef" not in volume["spec"]]
        for _ in range(SPARE_VOLUMES - len(spare)):
            self.add_volume()

    def add_volume(self, reserved_for: Json | None = None) -> str:
        """Creates a volume that belongs to root, as a new file system does. Returns its directory on the node."""
        name = f"volume-{next(self._volume_numbers)}"
        path = f"/srv/volumes/{name}"
        (self.node.root / path[1:] / "lost+found").mkdir(0o700, parents=True)
        on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [self.node.name]}]}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            "claimRef": reserved_for,
        }
        self.api.create("api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})
        return path

    def pod_logs(self) -> dict[str, Path]:
        """Returns the directory with the logs of each pod that has ever started, by NAMESPACE_NAME_UID, from the oldest to the newest."""
        # The kubelet deletes a pod's logs with the pod, but a hard link keeps them.
        source, kept = self.node.root / "var/log/pods", self.lab.journals / "pods"
        with self._log_lock:
            with suppress(FileNotFoundError):
                for log in source.glob("*/*/*.log"):
                    pod, container, name = log.relative_to(source).parts
                    if not (link := kept / pod / f"{container}-{name}").exists():
                        link.parent.mkdir(parents=True, exist_ok=True)
                        os.link(log, link)
                        self._logs.setdefault(pod, link.parent)
            return dict(self._logs)

    def _keep_logs(self) -> None:
        while not self._stopping.wait(0.5):
            self.pod_logs()

    def _configure_network(self) -> None:
        addresses = f'{{"type": "host-local", "subnet": "{POD_RANGE}"}}'
        bridge = f'{{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true, "ipam": {addresses}}}'
        self.node.write("/etc/cni/net.d/pods.conflist", f'{{"cniVersion": "0.4.0", "name": "pods", "plugins": [{bridge}]}}')
        self.node.run("""echo 1 > /proc/sys/net/ipv4/ip_forward
            for name in iptables iptables-save iptables-restore; do ln -s /usr/sbin/iptables-legacy /usr/local/sbin/$name; done""")
        self.workstation.run(f"ip route add {SERVICE_RANGE} via {self.node.address}; ip route add {POD_RANGE} via {self.node.address}")

    def _start_components(self) -> None:
        node, admin = self.node, f"--kubeconfig={ADMIN_KUBECONFIG}"
        link_programs(node, *COMPONENTS)
        keys = f"--root-ca-file={PKI}/ca.crt --service-account-private-key-file={PKI}/sa.key"
        write_service(node, "kube-controller-manager", f"kube-controller-manager {admin} --leader-elect=false --secure-port=0 {keys}")
        scheduler = {"clientConnection": {"kubeconfig": ADMIN_KUBECONFIG}, "leaderElection": {"leaderElect": False}, "podMaxBackoffSeconds": 4}
        write_yaml(node, "/etc/scheduler.yaml", {"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", **scheduler})
        write_service(node, "kube-scheduler", "kube-scheduler --config=/etc/scheduler.yaml --secure-port=0")
        # With these flags, kube-proxy leaves the kernel's settings alone.
        unchanged = "--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0"
        proxy = f"--proxy-mode=iptables --cluster-cidr={POD_RANGE} --iptables-localhost-nodeports=false"
        write_service(node, "kube-proxy", f"kube-proxy {admin} {proxy} {unchanged}")
        # There is no upstream server, so names outside the cluster do not resolve.
        server = f"""
            bind {node.address}
            kubernetes cluster.local in-addr.arpa {{
                kubeconfig {ADMIN_KUBECONFIG}
                pods insecure
                ttl 30
            }}
            cache 30 {NAMESPACE_WITH_DNS_CACHE}.svc.cluster.local
        """
        node.write("/etc/Corefile", "".join(f".:{port} {{{server}}}\n" for port in DNS_PORTS))
        write_service(node, "coredns", "coredns -conf /etc/Corefile")
        node.run(f"systemctl daemon-reload; systemctl enable --quiet --now {' '.join(COMPONENTS)}")

    def _create_dns_service(self) -> None:
        port = {"name": "dns", "port": 53, "protocol": "UDP"}
        service = {"metadata": {"name": "kube-dns"}, "spec": {"clusterIP": DNS_ADDRESS, "ports": [port]}}
        self.api.create("api/v1/namespaces/kube-system/services", service)
        for number in DNS_PORTS:
            metadata = {"name": f"dns-{number}", "labels": {"kubernetes.io/service-name": "kube-dns"}}
            endpoints = {"addressType": "IPv4", "endpoints": [{"addresses": [self.node.address]}], "ports": [port | {"port": number}]}
            self.api.create("apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices", {"metadata": metadata, **endpoints})

    def _create_scheduling_policy(self) -> None:
        """Makes the API refuse to bind the pods that KEEP_PENDING names. The scheduler keeps trying, as it does for a pod that fits no node."""
        annotations = "namespaceObject.metadata.annotations"
        is_held = f"has({annotations}) && '{KEEP_PENDING}' in {annotations} && request.name.matches({annotations}['{KEEP_PENDING}'])"
        bindings = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"]}
        specs = {
            "policies": {"matchConstraints": {"resourceRules": [bindings]}, "validations": [{"expression": f"!({is_held})"}]},
            "policybindings": {"policyName": "keep-pending", "validationActions": ["Deny"]},
        }
        for kind, spec in specs.items():
            self.api.create(f"apis/admissionregistration.k8s.io/v1/validatingadmission{kind}", {"metadata": {"name": "keep-pending"}, "spec": spec})
