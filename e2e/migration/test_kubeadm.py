"""`kelson cluster adopt` and `leave` on a kubeadm control plane, with a real kubelet, containerd and kube-apiserver. See docs/migration.md."""

import re
import signal
import subprocess
import time
from contextlib import contextmanager
from dataclasses import replace

import pytest

from e2e.lab.images import Image, image_of, kelson_image
from e2e.lab.kubeadm import ETCD_IMAGE, KELSON_IMAGE, MANIFESTS, ControlPlane
from e2e.lab.kubeadm_node import PKI, REGISTRY, running_container
from e2e.lab.site import expect
from e2e.lab.tools import kelson, program
from e2e.lab.waiting import eventually
from e2e.lab.writer import writing

pytestmark = pytest.mark.long

LEAVE = "kelson cluster leave prod --yes"
STORE, API_SERVER = f"{MANIFESTS}/etcd.yaml", f"{MANIFESTS}/kube-apiserver.yaml"
PARKED_API_SERVER = "/etc/kelson/kube-apiserver.parked.yaml"
BROKEN_IMAGE = f"{REGISTRY}/broken/etcd:3.7.1-0"
SIZES = pytest.mark.parametrize("size", [1, 3])


def announced_seconds(plan, rolls_back):
    return int(re.search(r"outage to about (\d+) s" if rolls_back else r"wait for about (\d+) s", plan)[1])


class Migration:
    """A control plane whose workstation has no credentials for the store."""

    def __init__(self, lab, size, **options):
        self.plane = ControlPlane(lab, size, **options)
        self.workstation, self.nodes = self.plane.workstation, self.plane.nodes
        self.adopt = f"kelson cluster adopt prod {' '.join(node.address for node in self.nodes)} --image {KELSON_IMAGE} --yes"
        self.manifests = self.read_manifests()
        # The measured and the announced seconds of each outage.
        self.outages = []

    def read_manifests(self):
        return [node.run(f"cd {MANIFESTS}; stat -c '%n %a' *; cat *") for node in self.nodes]

    def attempt(self, command):
        status, output = self.workstation.attempt(command)
        print(f"$ {command}\n{output}")
        return status, output

    def run(self, command):
        status, output = self.attempt(command)
        assert status == 0, command
        return output

    def fails(self, command, text):
        status, output = self.attempt(command)
        assert status != 0, command
        expect(text, output)
        return output

    def serves(self, writer, image):
        """Checks that the API works with all acknowledged writes, on stores that run from `image`."""
        eventually(f"stores with {image}", lambda: self.plane.store_images() == [image] * len(self.nodes), interval=1)
        for node in self.nodes:
            node.run(f"test -e {API_SERVER}; test ! -e {PARKED_API_SERVER}")
            ready = f"kubectl --server https://{node.address}:6443 --request-timeout 5s get --raw /readyz"
            eventually(f"{node.name}'s API server", lambda ready=ready: self.workstation.attempt(ready)[0] == 0, 240, interval=1)
        writer.wait_for_write()
        assert writer.lost() == set()

    def switch(self, writer, command, image, *, rolls_back=False):
        """Runs `command`, which must end on `image`, and notes its outage."""
        since = time.monotonic()
        output = self.fails(command, "the switch to ") if rolls_back else self.run(command)
        self.serves(writer, image)
        self.note_outage(writer.longest_gap(since), announced_seconds(output, rolls_back))
        return output

    def note_outage(self, measured, announced):
        print(f"OUTAGE: {measured:.1f} s of the announced {announced} s")
        self.outages.append((measured, announced))

    def check_round_trip(self):
        """The outages are checked last, so that a slow machine does not hide a fault in a later step."""
        assert self.read_manifests() == self.manifests
        assert all(measured <= announced for measured, announced in self.outages), self.outages

    def interrupt(self, command, line, sent=signal.SIGKILL):
        """Sends a signal to `command` once it has printed `line`. Returns the rest of its output."""
        script = f"cd; echo $$; exec {command}"
        with subprocess.Popen(self.workstation.command("sh", "-c", script), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            pid = process.stdout.readline().strip()
            assert any(line in printed for printed in process.stdout), f"{command} has not printed {line!r}"
            self.workstation.attempt(f"kill -{sent.value} {pid}")
            return process.stdout.read()

    @contextmanager
    def changing_nothing(self):
        def state():
            return [node.run("find /etc -type f -exec cksum {} +; crictl ps --quiet") for node in self.nodes]

        before, had_directory = state(), (self.workstation.home / "prod").exists()
        yield
        assert state() == before and (self.workstation.home / "prod").exists() == had_directory
        eventually("the end of the agents", lambda: not any(any(node.root.glob("tmp/kelson-agent.*")) for node in self.nodes))

    def application(self):
        """Checks that a Go client of the store loses no acknowledged write, event or lease during the context."""
        variables = {"ETCDCTL_ENDPOINTS": ",".join(f"https://{node.address}:2379" for node in self.nodes)}
        for variable, name in (("CACERT", "ca.crt"), ("CERT", "healthcheck-client.crt"), ("KEY", "healthcheck-client.key")):
            self.workstation.write(f"/srv/{name}", self.nodes[0].run(f"cat {PKI}/etcd/{name}"), 0o600)
            variables[f"ETCDCTL_{variable}"] = f"/srv/{name}"
        return writing(self.workstation, "application", variables=variables)

    def edit_store(self, node, edit):
        """Changes the store's manifest while the store and kube-apiserver are stopped, which is quicker than an edit in place."""
        text = edit(node.run(f"cat {STORE}"))
        node.run(f"mv {STORE} {API_SERVER} /srv")
        eventually("the end of the pods", lambda: not node.run("crictl ps -q | xargs -r crictl stop > /dev/null || true; crictl pods -q --state ready"))
        node.write("/srv/etcd.yaml", text, 0o600)
        node.run(f"sleep 1; mv /srv/etcd.yaml /srv/kube-apiserver.yaml {MANIFESTS}")


def with_flag(flag):
    return lambda text: text.replace("    - etcd\n", f"    - etcd\n    - {flag}\n")


@SIZES
def test_kubeadms_static_pods_move_and_return(lab, size):
    migration = Migration(lab, size)
    first, adopt = migration.nodes[0], migration.adopt
    with migration.changing_nothing():
        expect("The API servers restart", migration.run(f"{adopt} --dry-run"))
        migration.fails(adopt.replace(f"--image {KELSON_IMAGE}", ""), "Pass it with --image")
    # A running kubelet would act on the copies.
    first.run(f"systemctl stop kubelet; cp {STORE} {STORE}.bak; cp {API_SERVER} {API_SERVER}.bak")
    output = migration.fails(adopt, "the kubelet is not running")
    for manifest in (STORE, API_SERVER):
        expect(f"the kubelet also reads {manifest}.bak", output)
    first.run(f"rm {MANIFESTS}/*.bak; systemctl start kubelet")
    migration.fails(adopt.replace(KELSON_IMAGE, f"{REGISTRY}/mistyped"), "etcd was not stopped")
    with migration.plane.writer() as writer, migration.application():
        expect(f"imageRepository: {REGISTRY}/kelson\n", migration.switch(writer, adopt, KELSON_IMAGE))
        migration.run("cd prod; . ./cluster.env; kelson doctor")
        migration.edit_store(first, with_flag("--compact-near-quota=true"))
        migration.serves(writer, KELSON_IMAGE)
        expect("removes --compact-near-quota", migration.switch(writer, LEAVE, ETCD_IMAGE))
    migration.check_round_trip()


@SIZES
def test_a_broken_image_is_rolled_back_within_the_announced_outage(lab, size):
    migration = Migration(lab, size, kubelets_use_balancer=True)
    migration.plane.load(Image([BROKEN_IMAGE], {"etcd": program("false")}))
    with migration.plane.writer() as writer:
        migration.switch(writer, migration.adopt.replace(KELSON_IMAGE, BROKEN_IMAGE), ETCD_IMAGE, rolls_back=True)
        assert migration.read_manifests() == migration.manifests
        migration.switch(writer, migration.adopt, KELSON_IMAGE)
        migration.switch(writer, f"{LEAVE} --image {BROKEN_IMAGE}", KELSON_IMAGE, rolls_back=True)
        migration.switch(writer, LEAVE, ETCD_IMAGE)
    migration.check_round_trip()


def test_an_image_without_a_container_and_another_runtime_cost_no_long_outage(lab):
    migration = Migration(lab, 1)
    (node,) = migration.nodes
    node.run("""systemd-run -q containerd --address /run/other/containerd.sock --root /var/lib/other --state /run/other
        cp /etc/crictl.yaml /srv; sed -i s,/run/containerd,/run/other, /etc/crictl.yaml; until crictl pods; do sleep 1; done""")
    migration.fails(migration.adopt, "it asks another container runtime than the kubelet's")
    node.run("cp /srv/crictl.yaml /etc")
    migration.plane.load(replace(kelson_image(kelson(), BROKEN_IMAGE), user="unknown"))
    with migration.plane.writer() as writer:
        output = migration.switch(writer, migration.adopt.replace(KELSON_IMAGE, BROKEN_IMAGE), ETCD_IMAGE, rolls_back=True)
    expect("CreateContainerError", output)
    assert all(measured <= 2 * announced for measured, announced in migration.outages), migration.outages


@SIZES
@pytest.mark.parametrize(
    ("step_of_adopt", "step_of_leave"),
    [("==> Install", "==> Stop"), ("==> Repeat", "==> Read"), ("==> Stop etcd", "==> Convert"), ("Waiting for", "==> Start etcd"), ("==> Compare", "Waiting for")],
)
def test_an_interrupted_command_is_continued(lab, size, step_of_adopt, step_of_leave):
    """The outage is measured from the second run, because the cluster can stay down until then."""
    migration = Migration(lab, size)
    with migration.plane.writer() as writer:
        for command, step, image in ((migration.adopt, step_of_adopt, KELSON_IMAGE), (LEAVE, step_of_leave, ETCD_IMAGE)):
            plan = migration.run(f"{command} --dry-run")
            migration.interrupt(command, step)
            since = time.monotonic()
            # If the interrupted run has switched only some nodes, this one first rolls those back.
            rolls_back = "==> Roll back" in migration.run(command)
            migration.serves(writer, image)
            migration.note_outage(writer.longest_gap(since), announced_seconds(plan, rolls_back))
    migration.check_round_trip()


def test_every_exit_restores_kube_apiserver_or_says_how(lab):
    migration = Migration(lab, 1)
    (node,) = migration.nodes
    advice = f"mv -n {PARKED_API_SERVER} {API_SERVER}"
    with migration.plane.writer() as writer:
        migration.run(migration.adopt)
        # This is what a power cut between the two manifests leaves.
        node.run(f"mv {API_SERVER} {PARKED_API_SERVER}")
        expect(advice, migration.run(f"{migration.adopt} --dry-run"))
        expect("already runs Kelson", migration.run(migration.adopt))
        migration.serves(writer, KELSON_IMAGE)

        output = migration.interrupt(LEAVE, "==> Read", signal.SIGINT)
        expect("until you run: kelson cluster leave prod", output)
        expect(advice, output)
        node.run("mv /var/lib/etcd/member/snap/db /srv/db")
        migration.fails(LEAVE, advice)
        node.run("mv /srv/db /var/lib/etcd/member/snap/db")
        migration.run(LEAVE)
        migration.serves(writer, ETCD_IMAGE)


def test_leave_checks_the_manifest_against_etcds_release(lab):
    migration = Migration(lab, 1)
    (node,) = migration.nodes
    untagged = f"{REGISTRY}/etcd:latest"
    migration.plane.load(image_of(untagged, "etcd"))
    migration.run(migration.adopt)

    def with_quota(value):
        variable = f"    env: [{{name: ETCD_QUOTA_BACKEND_BYTES, value: '{value}'}}]\n"
        return lambda text: re.sub(r"(    env: .*\n)?(?=    image: )", variable, text, count=1)

    with migration.plane.writer() as writer:
        with migration.changing_nothing():
            migration.fails(f"{LEAVE} --image {REGISTRY}/etcd:3.5.21-0", "write --experimental-initial-corrupt-check=true instead")
            expect(f"Not checked: whether {untagged}", migration.run(f"{LEAVE} --image {untagged} --dry-run"))
        migration.edit_store(node, with_quota("8GiB"))
        migration.serves(writer, KELSON_IMAGE)
        migration.fails(LEAVE, "ETCD_QUOTA_BACKEND_BYTES must be a number without a unit")


def test_an_external_store_migrates_beside_another_pods_etcd(lab):
    """The other etcd has the same flag for its data directory, and a volume of its own there, as in a hosted control plane."""
    migration = Migration(lab, 1)
    (node,) = migration.nodes
    tenant = f"""
metadata: {{name: etcd-tenant, namespace: kube-system, labels: {{component: etcd}}}}
apiVersion: v1
kind: Pod
spec:
  hostNetwork: true
  volumes: [{{name: data, emptyDir: {{}}}}]
  containers:
  - name: tenant
    image: {ETCD_IMAGE}
    volumeMounts: [{{name: data, mountPath: /var/lib/etcd}}]
    command: [etcd, --data-dir=/var/lib/etcd, "--listen-peer-urls=http://127.0.0.1:7001", "--listen-client-urls=http://127.0.0.1:4001",
              "--advertise-client-urls=http://127.0.0.1:4001"]
"""
    node.write(f"{MANIFESTS}/tenant.yaml", tenant)
    container = eventually("the other etcd", lambda: running_container(node, "tenant"), interval=1)["id"]
    node.run(f"rm {API_SERVER}")
    eventually("the end of kube-apiserver", lambda: not running_container(node, "kube-apiserver"), interval=1)
    for command, image in ((migration.adopt, KELSON_IMAGE), (LEAVE, ETCD_IMAGE)):
        output = migration.run(command)
        assert "local:" not in output and "API servers restart" not in output and "ClusterConfiguration" not in output
        assert migration.plane.store_images() == [image]
        assert running_container(node, "tenant")["id"] == container
    node.run(f"test ! -e {API_SERVER}")
