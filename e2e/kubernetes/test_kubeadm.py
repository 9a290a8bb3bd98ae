"""An unmodified kubeadm creates, grows, shrinks and upgrades a control plane whose store is Kelson's image."""

import json
from dataclasses import replace

import pytest
import yaml

from e2e.docs.bucket import Bucket
from e2e.lab.images import kelson_image
from e2e.lab.kubeadm import (
    ADMIN_KUBECONFIG,
    KELSON_IMAGE,
    KUBEADM_API,
    MANIFESTS,
    copy_authorities,
    init_configuration,
    start_balancer,
)
from e2e.lab.kubeadm_api import Api, ApiError, ApiWriter
from e2e.lab.kubeadm_node import (
    KUBELET_CONFIG,
    PKI,
    component_image,
    container_status,
    install_node,
    link_programs,
    load_images,
    on_each,
    require_nodes,
    running_container,
    write_yaml,
)
from e2e.lab.tools import kelson, require
from e2e.lab.waiting import eventually

COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
KEYS = f"--cacert={PKI}/etcd/ca.crt --cert={PKI}/etcd/healthcheck-client.crt --key={PKI}/etcd/healthcheck-client.key"


def etcdctl(node, arguments):
    return node.run(f"etcdctl --endpoints=https://{node.address}:2379 --command-timeout=30s {KEYS} {arguments} 2> etcdctl.log || ! cat etcdctl.log")


def members(node):
    """Returns the id of each member by its name. No member may be a learner."""
    listed = json.loads(etcdctl(node, "member list --write-out=json"))["members"]
    assert not any(member.get("isLearner") for member in listed), listed
    return {member["name"]: member["ID"] for member in listed}


def manage(workstation, *commands):
    for command in commands:
        print(workstation.run(f"kelson cluster {command} --yes"))


def wait_for_mirror_pod(api, node):
    def is_ready():
        pod = api.get(f"api/v1/namespaces/kube-system/pods/etcd-{node.name}") or {"status": {}}
        return any(status["ready"] and status["image"] == KELSON_IMAGE for status in pod["status"].get("containerStatuses", []))

    eventually(f"a ready mirror pod of the store on {node.name}", is_ready, interval=1, tolerate=ApiError)


def init(workstation, node, endpoint=None):
    """Returns a client of the new cluster's API. `endpoint` is the address of a load balancer, if it has one."""
    endpoint = endpoint or node.address
    # The preflight checks want cgroup controllers and a registry, and the add-ons want a pod network.
    write_yaml(node, "/root/kubeadm.yaml", *init_configuration(node, endpoint, KELSON_IMAGE, {"compact-near-quota": "true"}), KUBELET_CONFIG)
    node.run("kubeadm init --config kubeadm.yaml --skip-phases preflight,addon")
    api = Api(workstation, endpoint, (node.root / ADMIN_KUBECONFIG[1:]).read_text())
    wait_for_mirror_pod(api, node)
    return api


def join(first, node):
    """Returns kubeadm's log."""
    copy_authorities(first, node)
    node.write("/root/discovery.conf", (first.root / "etc/kubernetes/admin.conf").read_text(), 0o600)
    settings = {"controlPlane": {"localAPIEndpoint": {"advertiseAddress": node.address}}, "discovery": {"file": {"kubeConfigPath": "/root/discovery.conf"}}}
    write_yaml(node, "/root/kubeadm.yaml", {"apiVersion": KUBEADM_API, "kind": "JoinConfiguration", **settings})
    return node.run("kubeadm join --config kubeadm.yaml --skip-phases preflight --v=2")


@pytest.mark.long
def test_kubeadm_init_join_and_reset(lab):
    require_nodes()
    require("etcdctl", *COMPONENTS)
    workstation, nodes = lab.create_hosts(3)
    first, *others = nodes
    on_each(nodes, install_node)
    on_each(nodes, lambda node: link_programs(node, "etcdctl"))
    load_images(nodes, kelson_image(kelson(), KELSON_IMAGE), *map(component_image, COMPONENTS))

    api = init(workstation, first)
    manage(workstation, f"pull prod {first.address}", "apply prod --set ETCD_QUOTA_BACKEND_BYTES=8GiB")

    with ApiWriter(api) as writer:
        names = {first.name}
        for node in others:
            log = join(first, node)
            assert "[check-etcd] Checking that the etcd cluster is healthy" in log
            assert "was promoted as a voting member" in log
            names.add(node.name)
            assert members(first).keys() == names
            wait_for_mirror_pod(api, node)
            assert etcdctl(node, f"get --keys-only /registry/minions/{node.name}").split() == [f"/registry/minions/{node.name}"]

        doctor = "(cd prod; . ./cluster.env; kelson doctor)"
        assert "differ" not in workstation.run(doctor)
        assert "kelson cluster pull" in workstation.attempt("kelson cluster apply prod --yes")[1]
        manage(workstation, "pull prod", "apply prod")
        assert "differ" not in workstation.run(doctor)

        # The first member to be removed is the leader.
        leader = members(first)[others[-1].name]
        etcdctl(first, f"move-leader {leader:x}")
        for node in reversed(others):
            container = running_container(node, "etcd")["id"]
            node.run("kubeadm reset phase remove-etcd-member --v=2")
            names.remove(node.name)
            assert members(first).keys() == names
            eventually("the removed member's exit", lambda node=node, id=container: container_status(node, id)["state"] == "CONTAINER_EXITED", 60)
            assert container_status(node, container)["exitCode"] == 0
            node.run("kubeadm reset phase cleanup-node")
            manage(workstation, f"remove prod {node.name}")
            writer.wait_for_write()
        manage(workstation, "apply prod")
        assert not writer.lost()
        print(f"{len(writer.acknowledged)} writes; the longest gap was {writer.longest_gap():.1f} s")


@pytest.mark.long
def test_nodes_that_kubeadm_alone_replaces_keep_their_settings_and_the_archive(lab):
    """Replaces the nodes one by one, as Cluster API does. No `kelson cluster` command runs until the last one is gone."""
    require_nodes()
    require("etcdctl", "haproxy", *COMPONENTS)
    credentials = "AWS_ACCESS_KEY_ID=kelson AWS_SECRET_ACCESS_KEY=only-the-nodes-know-this"
    workstation, nodes = lab.create_hosts(6)
    old, new = nodes[:3], nodes[3:]
    bucket = Bucket(lab, credentials)
    for host in (workstation, *nodes):
        bucket.introduce(host)
    on_each(nodes, install_node)
    on_each(nodes, lambda node: link_programs(node, "etcdctl"))
    load_images(nodes, kelson_image(kelson(), KELSON_IMAGE), *map(component_image, COMPONENTS))

    api = init(workstation, old[0], start_balancer(lab, nodes))
    for node in old[1:]:
        join(old[0], node)
    manage(workstation, f"pull prod {old[0].address}")
    bucket_ca = lab.share(bucket.certificates / "ca.crt")
    variables = f"{credentials} AWS_REGION=us-east-1 AWS_ENDPOINT_URL=https://s3.example.com AWS_CA_BUNDLE={bucket_ca}"
    workstation.run(f"{variables} kelson init prod --archive-url s3://backups/prod")
    workstation.run("head -c 32 /dev/urandom | base64 | tee " + " ".join(f"prod/{node.name}/data.keys" for node in old))
    manage(workstation, "apply prod --set ETCD_QUOTA_BACKEND_BYTES=8GiB --set ETCD_ENCRYPTION_KEY_FILE=/etc/kelson/data.keys")

    def in_directory(command):
        return workstation.run(f"(cd prod; . ./cluster.env; {command})")

    def settings(node):
        database = json.loads(in_directory(f"kelson status -w json --endpoints https://{node.address}:2379"))["database"]
        return database["quota_bytes"], database["encryption_key"]

    expected = settings(old[0])
    assert expected[0] == 8 << 30
    assert expected[1]
    with ApiWriter(api) as writer:
        for leaving, joining in zip(old, new, strict=True):
            join(leaving, joining)
            wait_for_mirror_pod(api, joining)
            assert settings(joining) == expected
            leaving.run("kubeadm reset phase remove-etcd-member; kubeadm reset phase cleanup-node")
            leaving.power_off()
            writer.wait_for_write()
        assert members(new[0]).keys() == {node.name for node in new}
        assert not writer.lost()

    # Only a new node can archive this change, and `verify` fails for a gap.
    etcdctl(new[0], "put /after-the-replacement yes")
    history = 'kelson archive history "$ARCHIVE" --prefix /after- --identity archive.key'
    eventually("the last change in the archive", lambda: "/after-the-replacement" in in_directory(history), 120, interval=2)
    in_directory('kelson archive verify "$ARCHIVE" --identity archive.key')

    manage(workstation, f"pull prod {new[0].address}", "apply prod --set ETCD_QUOTA_BACKEND_BYTES=6GiB")
    assert [settings(node) for node in new] == [(6 << 30, expected[1])] * 3


def upgrade(api, node, image):
    """Names `image` in the ClusterConfiguration, runs `kubeadm upgrade node`, and returns kubeadm's output."""
    path = "api/v1/namespaces/kube-system/configmaps/kubeadm-config"
    config_map = api.get(path)
    configuration = yaml.safe_load(config_map["data"]["ClusterConfiguration"])
    configuration["etcd"]["local"]["imageTag"] = image.rsplit(":", 1)[1]
    config_map["data"]["ClusterConfiguration"] = yaml.safe_dump(configuration)
    api.request("PUT", path, config_map)
    return node.run("kubeadm upgrade node --skip-phases preflight,addon")


@pytest.mark.long
def test_kubeadm_upgrades_the_image_and_only_an_edit_of_the_manifest_downgrades_it(lab):
    """Follows "Upgrade with kubeadm" in docs/kubernetes.md."""
    require_nodes()
    require("etcdctl", *COMPONENTS)
    newer = f"{KELSON_IMAGE}.1"
    workstation, [node] = lab.create_hosts(1)
    install_node(node)
    link_programs(node, "etcdctl")
    image = kelson_image(kelson(), KELSON_IMAGE)
    # The runtime reports identical images under one name, so the newer one gets another link.
    load_images([node], image, replace(image, names=[newer], links={**image.links, "newer": "var"}), *map(component_image, COMPONENTS))
    api = init(workstation, node)
    manage(workstation, f"pull prod {node.address}", "apply prod --set ETCD_QUOTA_BACKEND_BYTES=8GiB")
    certificate = node.root / PKI[1:] / "etcd/server.crt"
    manifest = node.root / MANIFESTS[1:] / "etcd.yaml"

    def runs(name):
        container = running_container(node, "etcd")
        return container is not None and container["image"]["image"] == name

    with ApiWriter(api) as writer:
        first_certificate = certificate.read_text()
        # kubeadm copies the data directory, and stops if a file vanishes meanwhile. This writes 1,000 keys a second.
        node.run(f"systemd-run --unit load etcdctl --endpoints=https://{node.address}:2379 {KEYS} check perf --load m")
        eventually("the load", lambda: etcdctl(node, "get --prefix --limit 1 --keys-only /etcdctl-check-perf/").strip())
        upgrade(api, node, newer)
        assert runs(newer)
        renewed_certificate = certificate.read_text()
        assert renewed_certificate != first_certificate
        assert json.loads(workstation.run("(cd prod; . ./cluster.env; kelson status -w json)"))["database"]["quota_bytes"] == 8 << 30
        writer.wait_for_write()

        assert "Skipping etcd upgrade" in upgrade(api, node, KELSON_IMAGE)
        assert runs(newer)
        assert certificate.read_text() == renewed_certificate

        manifest.write_text(manifest.read_text().replace(newer, KELSON_IMAGE))
        eventually("the older image", lambda: runs(KELSON_IMAGE), 300, interval=1)
        writer.wait_for_write()
        assert not writer.lost()
