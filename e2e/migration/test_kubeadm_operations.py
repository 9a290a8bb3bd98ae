"""The commands that follow `kelson cluster adopt` on a kubeadm control plane. See docs/kubernetes.md."""

import json
import time

import pytest

from e2e.docs.bucket import Bucket
from e2e.lab.kubeadm import CONTROLLERS, ETCD_IMAGE, KELSON_IMAGE, MANIFESTS
from e2e.lab.kubeadm_api import ApiError
from e2e.lab.kubeadm_node import PKI, running_container
from e2e.lab.site import expect
from e2e.lab.waiting import eventually
from e2e.migration.test_kubeadm import API_SERVER, LEAVE, SIZES, STORE, Migration

pytestmark = pytest.mark.long

SECRET = "only-the-nodes-know-this"
CREDENTIALS = f"AWS_ACCESS_KEY_ID=kelson AWS_SECRET_ACCESS_KEY={SECRET}"
SETTINGS = f"{PKI}/etcd/kelson/kelson.env"
GIB = 1 << 30


class Operator(Migration):
    def __init__(self, lab, size):
        super().__init__(lab, size)
        self.api = self.plane.api

    def in_directory(self, command):
        return self.run(f"cd prod; . ./cluster.env; {command}")

    def with_bucket(self):
        """Returns the `adopt` command with an archive, whose certificate the pods must get through AWS_CA_BUNDLE."""
        bucket = Bucket(self.plane.lab, CREDENTIALS)
        for host in (self.workstation, *self.nodes):
            bucket.introduce(host)
        bucket_ca = self.plane.lab.share(bucket.certificates / "ca.crt")
        variables = f"{CREDENTIALS} AWS_REGION=us-east-1 AWS_ENDPOINT_URL=https://s3.example.com AWS_CA_BUNDLE={bucket_ca}"
        return f"{variables} {self.adopt} --archive-url s3://backups/prod"

    def quotas(self):
        reports = (self.workstation.run(f"(cd prod; . ./cluster.env; kelson status -w json --endpoints https://{node.address}:2379)") for node in self.nodes)
        return [json.loads(report)["database"]["quota_bytes"] for report in reports]

    def containers(self, *names):
        return {running_container(node, name)["id"] for node in self.nodes for name in names}

    def interrupt_and_repeat(self, command, line):
        self.interrupt(command, line)
        return self.run(command)


@SIZES
def test_settings_and_the_archive_stay_out_of_the_manifest(lab, size):
    operator = Operator(lab, size)
    first, adopt = operator.nodes[0], operator.with_bucket()
    with operator.changing_nothing():
        operator.fails(adopt.replace(SECRET, "wrong"), "could not back up")
        operator.fails(f"{operator.adopt} --archive-url file:///backups", "in no hostPath volume")
        operator.fails(f"{adopt} --set ETCD_DATA_DIR=/srv", "cannot change ETCD_DATA_DIR")
    with operator.plane.writer() as writer:
        operator.switch(writer, f"{adopt} --set ETCD_QUOTA_BACKEND_BYTES=8GiB", KELSON_IMAGE)
        assert operator.quotas() == [8 * GIB] * size
        operator.in_directory('kelson doctor; kelson snapshot save now.db; kelson archive verify "$ARCHIVE" --identity archive.key')
        expect("nothing to change", operator.run("kelson cluster apply prod --yes"))

        # The kubelet would delay all but the first of these restarts.
        containers, since = operator.containers("etcd", "kube-apiserver"), time.monotonic()
        operator.interrupt_and_repeat("kelson cluster apply prod --yes --set ETCD_QUOTA_BACKEND_BYTES=6GiB", "==> Restart")
        operator.run("kelson cluster restart prod --yes")
        expect("takes precedence over kubeadm's manifest: ETCD_SNAPSHOT_COUNT", operator.run("kelson cluster apply prod --yes --set ETCD_SNAPSHOT_COUNT=5000"))
        expect("Restart", operator.run("kelson cluster apply prod --yes --set ETCD_SNAPSHOT_COUNT="))
        assert operator.quotas() == [6 * GIB] * size
        assert operator.containers("etcd", "kube-apiserver") == containers
        operator.serves(writer, KELSON_IMAGE)
        print(f"RESTARTS: the longest gap was {writer.longest_gap(since):.1f} s")

        for command, advice in (
            ("apply prod --set ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381", "kubeadm owns ETCD_LISTEN_METRICS_URLS"),
            ("upgrade prod", "kubeadm upgrade node"),
            ("add prod m9=10.0.0.9", "kubeadm join"),
            ("replace prod m1=10.0.0.9", "kubeadm join"),
            ("remove prod m1", "kubeadm reset" if size > 1 else "only member"),
            ("rotate-ca prod", "kubeadm certs renew"),
            ("restart prod --reboot", "kubectl drain"),
        ):
            with operator.changing_nothing():
                operator.fails(f"kelson cluster {command} --yes", advice)

        # Only the member itself finds out that it cannot open this file.
        operator.fails("kelson cluster apply prod --yes --set ETCD_LOG_OUTPUTS=/missing/log", "rolled back")
        first.reboot()
        operator.serves(writer, KELSON_IMAGE)
        assert operator.quotas() == [6 * GIB] * size

        expect(SECRET, first.run(f"cat {SETTINGS}"))
        assert SECRET not in operator.workstation.run("kubectl get pods,configmaps,events -A -o yaml")
        assert all(SECRET not in node.run(f"cat {MANIFESTS}/* /var/log/pods/*/*/*.log") for node in operator.nodes)
        expect("runs without ETCD_ARCHIVE_RECIPIENT, ETCD_ARCHIVE_URL, ETCD_QUOTA_BACKEND_BYTES", operator.switch(writer, LEAVE, ETCD_IMAGE))
    assert operator.read_manifests() == operator.manifests
    plan = operator.run(f"{operator.adopt} --dry-run --set ETCD_SNAPSHOT_COUNT=5000")
    expect("To keep ETCD_ARCHIVE_RECIPIENT, ETCD_ARCHIVE_URL, ETCD_QUOTA_BACKEND_BYTES", plan)
    expect("takes precedence over kubeadm's manifest: ETCD_SNAPSHOT_COUNT", plan)


@SIZES
def test_a_deleted_namespace_comes_back_by_undo_and_by_a_restore(lab, size):
    operator = Operator(lab, size)
    api, shop = operator.api, "api/v1/namespaces/shop"
    operator.plane.start_controllers()

    def delete_shop():
        api.request("DELETE", shop)
        eventually("the end of the namespace", lambda: api.get(shop) is None, 240, interval=1, tolerate=ApiError)

    def has_orders():
        return api.get(f"{shop}/configmaps/orders") is not None

    api.create("api/v1/namespaces", {"metadata": {"name": "shop"}})
    api.create(f"{shop}/configmaps", {"metadata": {"name": "orders"}})
    with operator.plane.writer() as writer:
        operator.switch(writer, operator.with_bucket(), KELSON_IMAGE)
        delete_shop()
        operator.in_directory('kelson archive undo "$ARCHIVE" --identity archive.key --namespace shop --apply')
        eventually("the ConfigMap", has_orders, tolerate=ApiError)
        writer.wait_for_write()
        kept, moment = set(writer.acknowledged), time.time() + 1
        time.sleep(2)
        delete_shop()

    containers = operator.containers("kube-apiserver", *CONTROLLERS)
    restore = f"kelson cluster restore prod --yes --at {time.strftime('%FT%TZ', time.gmtime(moment))}"
    operator.interrupt(restore, "==> Stop")
    operator.interrupt(restore, "==> Restore")
    operator.run(restore)
    eventually("the ConfigMap", has_orders, tolerate=ApiError)
    assert not kept & writer.lost()
    eventually("the controllers", lambda: all(running_container(node, name) for node in operator.nodes for name in CONTROLLERS), interval=1)
    assert not containers & operator.containers("kube-apiserver", *CONTROLLERS)
    with operator.plane.writer() as writer:
        operator.serves(writer, KELSON_IMAGE)


def test_a_lost_quorum_is_recovered_and_the_nodes_return(lab):
    operator = Operator(lab, 3)
    survivor, *lost = operator.nodes
    with operator.plane.writer() as writer:
        operator.switch(writer, operator.adopt, KELSON_IMAGE)
    # A linearizable read shows that the survivor has all acknowledged writes.
    operator.in_directory(f"kelson get key --endpoints https://{survivor.address}:2379")
    # One node is off, and the other can be reached but runs no container.
    lost[0].power_off()
    lost[1].run("systemctl stop kubelet; crictl rmp --all --force; systemctl stop containerd")
    operator.interrupt_and_repeat("kelson cluster recover prod --without m2,m3 --yes", "==> Force")
    assert writer.lost() == set()

    for node in lost:
        node.boot()
    with operator.plane.writer() as later_writer:
        # Each command reports the other member, as long as that is missing.
        operator.fails("kelson cluster replace prod m2 --yes", "Run 'kelson cluster add prod m3'")
        operator.run("kelson cluster add prod m3 --yes")
        operator.serves(later_writer, KELSON_IMAGE)
    assert writer.lost() == set()
    operator.run("kelson cluster apply prod --yes")

    # Some guides copy the whole directory of certificates to a node before it joins.
    own = lost[1].run(f"cat {SETTINGS}")
    lost[1].write(SETTINGS, survivor.run(f"cat {SETTINGS}"), 0o640)
    operator.run("kelson cluster pull prod --yes; kelson cluster apply prod --yes")
    assert sorted(lost[1].run(f"grep ^ETCD_ {SETTINGS}").splitlines()) == sorted(line for line in own.splitlines() if line.startswith("ETCD_"))


def test_a_node_without_data_bootstraps_no_empty_cluster_and_a_reinstalled_one_is_restored(lab):
    operator = Operator(lab, 1)
    (node,) = operator.nodes
    with operator.plane.writer() as writer:
        operator.switch(writer, operator.adopt, KELSON_IMAGE)
    operator.in_directory("kelson snapshot save ../now.db")
    node.power_off()
    (node.root / "var/lib/etcd").rename(node.root / "srv/lost")
    node.boot()
    eventually("the member's refusal", lambda: "cannot fetch cluster info" in node.attempt("cat /var/log/pods/*etcd*/etcd/*")[1], interval=1)
    assert not (node.root / "var/lib/etcd/member/identity").exists()
    operator.run("kelson cluster restore prod now.db --yes")
    assert writer.lost() == set()

    manifest = node.run(f"cat {STORE}; mv {STORE} /srv")
    operator.fails("kelson cluster restore prod now.db --dry-run", "move it back")
    node.power_off()
    (node.root / "var/lib/etcd").rename(node.root / "srv/lost-again")
    node.boot()
    node.run(f"rm -r /etc/kelson {PKI}/etcd/kelson; mv {API_SERVER} /srv; crictl rmp --all --force")
    node.write(STORE, manifest, 0o600)
    node.run(f"mv /srv/kube-apiserver.yaml {MANIFESTS}")
    eventually("the empty cluster", (node.root / "var/lib/etcd/member/identity").exists, 120)
    operator.fails("kelson cluster restore prod now.db --yes", "#restore-on-reinstalled-nodes")
    operator.run(f"ssh {node.address} 'sudo mkdir -p /etc/kelson && sudo tee /etc/kelson/cluster.id' < prod/m1/cluster.id")
    operator.run("kelson cluster restore prod now.db --yes")
    assert writer.lost() == set()
    expect("ETCD_INITIAL_CLUSTER_STATE=existing", node.run(f"cat {SETTINGS}"))


def test_a_setting_that_locks_out_the_api_server_is_rolled_back(lab):
    operator = Operator(lab, 1)
    (node,) = operator.nodes
    with operator.plane.writer() as writer:
        operator.switch(writer, operator.adopt, KELSON_IMAGE)
        command = "kelson cluster apply prod --yes --set ETCD_CLIENT_CERT_ALLOWED_CN=kube-etcd-healthcheck-client"
        expect("will be LOCKED OUT", operator.run(f"{command} --dry-run"))
        operator.fails(command, "were rolled back")
        operator.serves(writer, KELSON_IMAGE)
    assert "ALLOWED" not in node.run(f"cat {SETTINGS}")


def test_a_key_that_the_manifest_mounts_is_found(lab):
    operator = Operator(lab, 1)
    (node,) = operator.nodes
    with operator.plane.writer() as writer:
        operator.switch(writer, operator.adopt, KELSON_IMAGE)
    node.run("mkdir /srv/keys; umask 077; head -c 32 /dev/urandom | base64 > /srv/keys/data.key")

    def with_key(text):
        text = text.replace("    - etcd\n", "    - etcd\n    - --encryption-key-file=/keys/data.key\n")
        text = text.replace("    volumeMounts:\n", "    volumeMounts:\n    - mountPath: /keys\n      name: keys\n")
        return text.replace("  volumes:\n", "  volumes:\n  - hostPath:\n      path: /srv/keys\n    name: keys\n")

    operator.edit_store(node, with_key)
    operator.plane.wait_until_settled(KELSON_IMAGE)
    operator.run("kelson cluster pull prod --yes; kelson cluster restart prod --yes")
    operator.in_directory("kelson snapshot save ../now.db")
    operator.run("kelson cluster restore prod now.db --yes")
    assert writer.lost() == set()
    # The host has this file, but the pod does not.
    operator.fails("kelson cluster apply prod --yes --set ETCD_CLIENT_CRL_FILE=/srv/keys/data.key", "its settings name /srv/keys/data.key")
