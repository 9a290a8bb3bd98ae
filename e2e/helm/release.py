"""Operates a release of the chart with Helm, kubectl and the command blocks of docs/helm.md."""

import json
import re
import shlex
import shutil

from e2e.helm.client import PASSWORD, Client
from e2e.lab.images import kelson_image
from e2e.lab.pages import blocks
from e2e.lab.tools import ROOT, kelson
from e2e.lab.waiting import eventually

CHART = "deploy/helm"
MEMBERS = "app.kubernetes.io/component=member"
BLOCKS = blocks("helm.md")
# The lab has one small node. The chart's security settings stay as they are.
SMALL_NODE = "antiAffinity=preferred,resources.requests.cpu=10m,resources.requests.memory=64Mi"
VALUES = {
    "antiAffinity": "preferred",
    "auth": {"enabled": True, "existingSecret": "kelson-root"},
    "encryption": {"existingSecret": "kelson-keys"},
    "archive": {"url": "file:///backups/archive", "allowPlaintext": True},
    "monitoring": {"dashboard": {"enabled": True}},
    "serviceAccount": {"annotations": {"role": "archive"}},
    "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"cpu": 2}},
    "shrinkTimeout": "40s",
    "extraArgs": ["--bcrypt-cost=4"],
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
}
QUOTA = "requests.cpu=99,requests.memory=99Gi,limits.cpu=99,limits.memory=99Gi"


def app_version(chart):
    return re.search(r"^appVersion: (.+)$", (chart / "Chart.yaml").read_text(), re.MULTILINE)[1]


class Release:
    def __init__(self, namespace):
        self.namespace, self.run, self.clients = namespace, namespace.run, []
        shutil.copytree(ROOT / CHART, namespace.directory / CHART)
        namespace.cluster.load(kelson_image(kelson(), f"kelson:{app_version(ROOT / CHART)}"))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for client in self.clients:
            client.stop()

    def install(self, values):
        self.run(f"helm install kelson {CHART} --set {SMALL_NODE} --set {values}")

    def install_with_all_features(self, chart=CHART):
        """Installs three members with auth, encryption and an archive, under a quota. Returns a client that is writing."""
        assert "violates PodSecurity" in self.run("kubectl run control --image=none", fails=True)
        (self.namespace.directory / "values.yaml").write_text(json.dumps(VALUES))
        self.create_backup_claim()
        self.follow("Auth, encryption, backups and monitoring 1", PASSWORD=PASSWORD)
        self.run(f"kubectl create quota all --hard {QUOTA}; helm install kelson {chart} --values values.yaml")
        client = self.start_client()
        client.check("installed under the restricted level", 3)
        assert client.refuses_anonymous_reads(), "auth is not enabled"
        return client

    def create_backup_claim(self):
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.namespace.create("persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": spec})

    def start_client(self):
        self.clients.append(client := Client(self.namespace))
        client.start()
        return client

    def upgrade(self, values, fails=False):
        return self.run(f"helm upgrade kelson {CHART} --reuse-values --set {values}", fails=fails)

    def revision(self):
        return json.loads(self.run("helm history kelson --max 1 --output json"))[-1]["revision"]

    def settle(self):
        self.run("kubectl rollout status statefulset --selector app.kubernetes.io/instance=kelson --timeout=5m")

    def members(self):
        return self.namespace.pods(MEMBERS)

    def uids(self, *names):
        """Returns the uids of the members' pods, or of those with `names`."""
        return {pod.uid for pod in self.members() if not names or pod.name in names}

    def hook_log(self):
        """Returns the log of the newest hook, even if Helm has deleted its pod."""
        return self.namespace.logs("kelson-shrink-*")[-1]

    def adapt(self, text):
        """Replaces the namespace `kelson`, which the manual and the plain manifest assume, by the scenario's."""
        return re.sub(r'(--namespace |namespace: "?|\.)kelson(?=[ "\n]|\.svc)', rf"\g<1>{self.namespace.name}", text)

    def follow(self, block, then="", fails=False, **variables):
        """Runs a block of the manual with `variables`, and `then` in the same shell."""
        assignments = [f"{name}={shlex.quote(str(value))}" for name, value in {"CHART": CHART, **variables}.items()]
        script = self.adapt(BLOCKS[block]).replace("REGISTRY/kelson", f"docker.io/library/kelson --set {SMALL_NODE}")
        return self.run("\n".join([*assignments, script, then]), fails=fails)

    def restart_all_pods(self):
        old = self.uids()
        self.follow("When the cluster is down 1")
        self.namespace.wait_until_gone(old)

    def wait_for_pods(self, count):
        eventually(f"{count} pods", lambda: len(self.members()) == count, interval=0.5)
