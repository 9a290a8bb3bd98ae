"""Follows the manual's recipe for kubeadm and kube-prometheus-stack, with real members and a real Prometheus.

The test does the Prometheus operator's part: it turns the values into a scrape configuration, and labels the targets.
"""

import contextlib
import json
import re
import socket
import subprocess
import urllib.parse

import pytest
import yaml

from e2e.lab.gateway import CallError
from e2e.lab.members import Member, free_port, loopback
from e2e.lab.pages import blocks, page_text
from e2e.lab.prometheus import operator_labels, run_prometheus
from e2e.lab.tools import ROOT, kelson, require, search_path
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long

TIMEOUT_SECONDS = 120
# The long timeout keeps a busy machine from causing elections.
FLAGS = ("--peer-auto-tls", "--election-timeout=3000", "--heartbeat-interval=300", "--quota-prefix-bytes=/registry/*/=1000")
# It stands for the node's address, at which a listener on 127.0.0.1 cannot be reached.
NODE_ADDRESS = "127.0.0.2"


def rules():
    """Returns the rules that the manual's command passes to kubectl."""
    require("helm")
    command = blocks("monitoring.md")["With kubeadm 1"].partition("| kubectl apply")[0]
    rendered = subprocess.run(["sh", "-c", command], cwd=ROOT, env={"PATH": search_path()}, stdout=subprocess.PIPE, check=True).stdout
    (resource,) = filter(None, yaml.safe_load_all(rendered))
    assert (resource["kind"], resource["metadata"]["labels"]["release"]) == ("PrometheusRule", "monitoring")
    return resource["spec"]


@pytest.fixture
def site(scratch):
    """Three members, of which the last has no archive, and the Prometheus that scrapes them."""
    _, block = re.findall(r"^```yaml\n(.*?)^```", page_text("monitoring.md"), re.MULTILINE | re.DOTALL)
    (argument,) = yaml.safe_load(block)["etcd"]["local"]["extraArgs"]
    values = yaml.safe_load((ROOT / "deploy/prometheus/kubeadm-values.yaml").read_text())["kubeEtcd"]
    (relabeling,) = values["serviceMonitor"]["relabelings"]
    cluster = [loopback(f"cp{index}", peer_scheme="https") for index in range(3)]
    with contextlib.ExitStack() as stack:
        members, targets = [], []
        for identity in cluster:
            port = free_port()
            url = argument["value"].replace(f":{values['service']['targetPort']}", f":{port}")
            archive = [] if identity == cluster[-1] else [f"--archive-url=file://{scratch.absolute()}/archive"]
            member = Member(kelson(), identity, cluster, *FLAGS, *archive, f"--{argument['name']}={url}", directory=scratch)
            members.append(stack.enter_context(member))
            targets.append({"targets": [f"{NODE_ADDRESS}:{port}"], "labels": operator_labels("kube-system", f"etcd-{identity.name}")})
        job = {
            "job_name": "kube-etcd",
            "scheme": values["serviceMonitor"]["scheme"],
            "static_configs": targets,
            "relabel_configs": [{"target_label": relabeling["targetLabel"], "replacement": relabeling["replacement"]}],
        }
        (scratch / "rules.yaml").write_text(json.dumps(rules()))
        intervals = {"scrape_interval": "2s", "evaluation_interval": "2s"}
        configuration = {"global": intervals, "rule_files": ["rules.yaml"], "scrape_configs": [job]}
        yield members, stack.enter_context(run_prometheus(configuration, scratch))


def test_alerts_carry_their_namespace_and_name_the_member_or_the_prefix(site):
    members, prometheus = site

    def await_alert(name, words, meanwhile=lambda: None):
        """Waits until the alert is pending with `words` in its description, and returns its labels."""

        def find():
            meanwhile()
            alerts = prometheus.call("/api/v1/alerts", None, TIMEOUT_SECONDS)["data"]["alerts"]
            for labels in (alert["labels"] for alert in alerts):
                assert (labels["cluster"], labels["namespace"], labels["job"]) == ("prod", "kube-system", "etcd/kube-system/kelson")
            return [one["labels"] for one in alerts if one["labels"]["alertname"] == name and words in one["annotations"]["description"]]

        return eventually(name, find, TIMEOUT_SECONDS, interval=1, tolerate=CallError)[0]

    def fail_a_handshake():
        with socket.create_connection(("127.0.0.1", urllib.parse.urlsplit(members[0].identity.peer_url).port or 0)) as connection:
            connection.sendall(b"GET /version HTTP/1.1\r\n\r\n")
            connection.recv(1)

    for member in members:
        member.await_reads(TIMEOUT_SECONDS)
    # The key is /registry/a/b.
    members[0].endpoint.call("/v3/kv/put", {"key": "L3JlZ2lzdHJ5L2EvYg==", "value": "A" * 1200}, TIMEOUT_SECONDS)
    await_alert("KelsonPrefixQuotaNearlyUsed", "below /registry/*/ ")
    await_alert("KelsonTLSHandshakesFailing", "rejects a peer", meanwhile=fail_a_handshake)
    eventually("the member without an archive", lambda: await_alert("KelsonMemberWithoutArchive", "")["pod"] == "etcd-cp2", TIMEOUT_SECONDS)
    members[2].kill()
    await_alert("KelsonQuorumAtRisk", "Voter cp2 (")
    members[1].kill()
    await_alert("KelsonQuorumLost", "serves no writes")
