"""Tests deploy/kubernetes/bitnami-values.yaml: its command and probes on etcd's data, with the variables of Bitnami's chart.

The StatefulSet here is modeled on that chart's. The tests do not render the chart, so they do not check the values that only the chart reads.
"""

import json
import re

import pytest

from e2e.lab.images import image_of, kelson_image
from e2e.lab.tools import ROOT, kelson
from e2e.lab.waiting import eventually

VALUES = (ROOT / "deploy/kubernetes/bitnami-values.yaml").read_text()
PASSWORD = "the-password-of-root"
ETCD_IMAGE = "etcd-with-etcdutl:lab"
PODS = ["etcd-0", "etcd-1", "etcd-2"]
LABELS = {"app": "etcd"}


def setting(pattern):
    """Returns the group of `pattern` in the values file."""
    match = re.search(pattern, VALUES, re.MULTILINE)
    assert match, f"the values file lacks {pattern}"
    return match[1]


def image():
    return ":".join(setting(rf"^  {key}: (\S+)") for key in ("repository", "tag"))


def probe(kind):
    def field(name):
        return setting(rf"^custom{kind}Probe:\n(?: .*\n)*? +{name}: (\S+)")

    return {"httpGet": {"path": field("path"), "port": "client"}} | {name: int(field(name)) for name in ("periodSeconds", "timeoutSeconds")}


class StatefulSet:
    def __init__(self, namespace):
        self.namespace, self.run, self.written = namespace, namespace.run, []

    def variables(self):
        domain = f"etcd-headless.{self.namespace.name}.svc.cluster.local"
        values = {
            "ETCD_DATA_DIR": "/bitnami/etcd/data",
            "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
            "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
            "ETCD_ADVERTISE_CLIENT_URLS": f"http://$(ETCD_NAME).{domain}:2379,http://etcd.{self.namespace.name}.svc.cluster.local:2379",
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://$(ETCD_NAME).{domain}:2380",
            "ETCD_INITIAL_CLUSTER": ",".join(f"{pod}=http://{pod}.{domain}:2380" for pod in PODS),
            "ETCD_INITIAL_CLUSTER_TOKEN": "etcd-cluster-k8s",
            "ETCD_AUTH_TOKEN": "jwt,priv-key=/token/token.pem,sign-method=RS256,ttl=10m",
            # The chart sets these for its start script.
            "ETCD_ON_K8S": "yes",
            "ETCD_START_FROM_SNAPSHOT": "no",
            "ETCD_DISASTER_RECOVERY": "no",
            "ETCD_CLUSTER_DOMAIN": domain,
        }
        name = {"name": "ETCD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
        return [name, *({"name": name, "value": value} for name, value in values.items())]

    def container(self, name, image, command):
        return {
            "name": name,
            "image": image,
            "command": command,
            "env": self.variables(),
            # It lets a test change the variables of the next pod without a rollout.
            "envFrom": [{"configMapRef": {"name": "variables", "optional": True}}],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "data", "mountPath": "/bitnami/etcd"}, {"name": "token", "mountPath": "/token"}],
        }

    def apply(self, container, **settings):
        pod = {
            "securityContext": {"runAsNonRoot": True, "runAsUser": 1001, "fsGroup": 1001, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [container | {"ports": [{"name": "client", "containerPort": 2379}]}],
            "volumes": [{"name": name, "secret": {"secretName": name, "optional": True}} for name in ("token", "snapshot")],
        }
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}}
        spec = {
            "replicas": len(PODS),
            "serviceName": "etcd-headless",
            "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": int(setting(r"partition: (\d+)"))}},
            "selector": {"matchLabels": LABELS},
            "template": {"metadata": {"labels": LABELS}, "spec": pod | settings},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        manifest = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "etcd"}, "spec": spec}
        (self.namespace.directory / "etcd.json").write_text(json.dumps(manifest))
        self.run("kubectl apply --filename etcd.json")

    def apply_etcd(self, **settings):
        readiness = {"httpGet": {"path": "/readyz", "port": "client"}, "periodSeconds": 2, "timeoutSeconds": 5}
        self.apply(self.container("etcd", ETCD_IMAGE, ["etcd"]) | {"readinessProbe": readiness}, **settings)

    def apply_kelson(self):
        command = [word.strip() for key in ("command", "args") for word in setting(rf"^{key}: \[(.*)\]").split(",") if word]
        container = self.container("etcd", image(), command)
        # Bitnami's script hides the password from etcd, but nothing hides it from Kelson.
        container["env"].append({"name": "ETCD_ROOT_PASSWORD", "value": PASSWORD})
        self.apply(container | {"readinessProbe": probe("Readiness"), "livenessProbe": probe("Liveness")})

    def wait_until_ready(self, name):
        return eventually(f"{name} to be ready", lambda: (pod := self.namespace.pod(name)) and pod.is_ready and pod, interval=0.5)

    def call(self, name, arguments, user=f"--user root:{PASSWORD}", fails=False):
        return self.run(f"kelson {arguments} --endpoints {self.namespace.pod(name).address}:2379 {user} --command-timeout 30s", fails=fails)

    def is_alive(self, name):
        url = f"http://{self.namespace.pod(name).address}:2379{probe('Liveness')['httpGet']['path']}"
        return self.run(f"curl --silent --output /dev/null --write-out '%{{http_code}}' {url}") == "200"

    def check(self, names, expected_image):
        """Checks that each pod becomes ready, has every key that was written, and requires a login. Each writes one more key."""
        for name in names:
            assert self.wait_until_ready(name).container["image"] == expected_image
            assert self.is_alive(name)
            assert self.call(name, "get --prefix key --keys-only").split() == self.written
            assert "user name is empty" in self.call(name, "get key", user="", fails=True)
            self.written.append(f"key{len(self.written):03}")
            self.call(name, f"put {self.written[-1]} value")


@pytest.fixture
def etcd(namespace):
    """Three members of etcd with auth."""
    namespace.cluster.load(image_of(ETCD_IMAGE, "etcd", "etcdutl"), kelson_image(kelson(), image()))
    namespace.run("openssl genrsa -traditional -out token.pem 2048; kubectl create secret generic token --from-file token.pem")
    service = {"selector": LABELS, "ports": [{"name": "client", "port": 2379}]}
    # This Service makes the kubelet set variables such as ETCD_PORT, which are no settings.
    namespace.create("services", {"metadata": {"name": "etcd"}, "spec": service})
    namespace.create("services", {"metadata": {"name": "etcd-headless"}, "spec": service | {"clusterIP": "None", "publishNotReadyAddresses": True}})
    members = StatefulSet(namespace)
    members.apply_etcd()
    for name in PODS:
        members.wait_until_ready(name)
    for arguments in (f"user add root:{PASSWORD}", "role add root", "user grant-role root root", "auth enable"):
        members.call(PODS[0], arguments, user="")
    members.check(PODS[-1:], ETCD_IMAGE)
    return members


def start_the_rollout(members):
    members.apply_kelson()
    eventually("the wait", lambda: "waiting for a member before adopting" in members.namespace.logs(PODS[-1])[-1], interval=0.5)
    members.namespace.wait_until_running(PODS[-1])


def move(members):
    start_the_rollout(members)
    members.namespace.delete_pods(*PODS[:-1], flags="--grace-period=2")
    members.check(PODS, image())


@pytest.mark.ci
def test_the_image_is_that_of_the_other_deployment_files():
    assert f"image: {image()}\n" in (ROOT / "deploy/docker/compose.yaml").read_text()


@pytest.mark.ci
def test_emptied_pods_wait_for_the_others():
    assert "--strict-bootstrap" in setting(r"^args: \[(.*)\]").split(", ")


@pytest.mark.long
def test_the_first_pod_waits_alive_and_unready_while_etcd_serves(etcd, namespace):
    start_the_rollout(etcd)
    etcd.check(PODS[:-1], ETCD_IMAGE)
    # The rollout must stop here, and the Service must send no client to this pod.
    failures = f"kubectl get events --field-selector involvedObject.uid={namespace.pod(PODS[-1]).uid},reason=Unhealthy"
    eventually("a failed readiness probe", lambda: "statuscode: 503" in namespace.run(failures), interval=2)
    assert etcd.is_alive(PODS[-1]) and not namespace.pod(PODS[-1]).is_ready
    etcd.check(PODS[:-1], ETCD_IMAGE)


@pytest.mark.long
def test_a_rollback_works_while_the_first_pod_waits(etcd):
    start_the_rollout(etcd)
    etcd.apply_etcd()
    etcd.check(PODS, ETCD_IMAGE)
    move(etcd)


@pytest.mark.long
def test_deleting_the_other_pods_completes_the_move(etcd, namespace):
    members = etcd.call(PODS[0], "member list")
    move(etcd)
    assert etcd.call(PODS[0], "member list") == members
    for name in PODS:
        assert (namespace.volume(f"data-{name}") / "data/member.etcd").is_dir()
        assert PASSWORD not in "".join(namespace.logs(name))


@pytest.mark.long
def test_a_pod_with_an_empty_volume_rejoins(etcd, namespace):
    def lose_volume(name):
        namespace.run(f"kubectl delete pvc data-{name} --wait=false")
        namespace.delete_pods(name)
        etcd.check([name], image())
        assert len(etcd.call(name, "member list").splitlines()) == len(PODS)

    move(etcd)
    lose_volume(PODS[0])
    # Before version 11, the chart sets the state after an upgrade.
    namespace.run("kubectl create configmap variables --from-literal ETCD_INITIAL_CLUSTER_STATE=existing")
    lose_volume(PODS[1])


@pytest.mark.long
def test_etcd_serves_a_snapshot_on_new_volumes(etcd, namespace):
    move(etcd)
    etcd.call(PODS[0], "snapshot save back.db")
    namespace.run("kubectl create secret generic snapshot --from-file back.db; kubectl scale statefulset etcd --replicas=0")
    eventually("the end of the pods", lambda: not namespace.pods(), interval=0.5)
    namespace.run("kubectl delete pvc --all")
    # The init container does what the chart's start script does for `startFromSnapshot`.
    flags = ["name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"]
    arguments = [f"--{flag}=$(ETCD_{flag.upper().replace('-', '_')})" for flag in flags]
    restore = etcd.container("restore", ETCD_IMAGE, ["etcdutl", "snapshot", "restore", "/snapshot/back.db", *arguments])
    restore["volumeMounts"].append({"name": "snapshot", "mountPath": "/snapshot"})
    etcd.apply_etcd(initContainers=[restore])
    etcd.check(PODS, ETCD_IMAGE)
