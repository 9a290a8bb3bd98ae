"""Installs the release that most scenarios begin with: three members with auth, encryption and an archive, under a quota."""

import json
import os
import re
from pathlib import Path

from client import Client
from cluster import CHART, PASSWORD, run, settle, upgrade
from kubelet import Kubelet
from manual import follow

VALUES = {
    "auth": {"enabled": True, "existingSecret": "kelson-root"},
    "encryption": {"existingSecret": "kelson-keys"},
    "archive": {"url": "file:///backups/archive"},
    "monitoring": {"dashboard": {"enabled": True}},
    "serviceAccount": {"annotations": {"role": "archive"}},
    "resources": {"limits": {"cpu": 2}},
    "shrinkTimeout": "40s",
    "extraArgs": ["--bcrypt-cost=4"],
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
}
OBJECTS = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: default, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: stand-in
allowVolumeExpansion: true
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: all}
spec: {hard: {requests.cpu: 99, requests.memory: 99Gi, limits.cpu: 99, limits.memory: 99Gi}}
"""


def install(kubelet: Kubelet) -> Client:
    """Installs the chart, or installs OLD_CHART and upgrades it. Returns a client that is writing."""
    assert "violates PodSecurity" in run("kubectl run control --image=none", fails=True)
    Path("objects.yaml").write_text(OBJECTS)
    Path("values.yaml").write_text(json.dumps(VALUES))
    follow(kubelet, "Auth, encryption, backups and monitoring 1", PASSWORD=PASSWORD)
    if old := os.environ.get("OLD_CHART"):
        tag = re.findall(r"^appVersion: (.+)$", Path(old, "Chart.yaml").read_text(), re.MULTILINE)[0]
        kubelet.images[tag] = Path(os.environ["OLD_KELSON"])
    run(f"kubectl create --filename objects.yaml; helm install kelson {old or CHART} --values values.yaml")
    client = Client(kubelet)
    client.start()
    members = client.check("installed under the restricted level", 3)
    if old:
        # The chart comes first with the old image, as for a release that pins its tag.
        for step, value in (("the chart", tag), ("the image", "")):
            upgrade(f"image.tag={value}")
            settle()
            assert client.check(f"upgraded {step} from {tag}", 3) == members
    assert not client.post(client.ready()[0], "kv/range", {"key": "AA=="}), "auth is not enabled"
    return client
