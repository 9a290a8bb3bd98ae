"""Tests what the chart renders without a cluster. It needs only helm; CHART names another chart than this repository's."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from e2e.lab.tools import ROOT, program

pytestmark = pytest.mark.ci

CHART = Path(os.environ.get("CHART", ROOT / "deploy/helm"))
RESTORE = {"restore": {"revision": 3100000000000, "archive": {"at": "latest"}}, "archive": {"url": "file:///archive"}}


def render(values: dict[str, object] | str, chart: Path = CHART, flags: tuple[str, ...] = ()) -> dict[str, str]:
    """Returns the text of each object by `kind/name`. The values come from a file, where every number is a float to Helm."""
    command = [program("helm"), "template", "kelson", str(chart), "--values", "-", *flags]
    file = values if isinstance(values, str) else json.dumps(values)
    text = subprocess.run(command, input=file, stdout=subprocess.PIPE, text=True, check=True).stdout
    objects = [(re.search(r"^kind: (\w+)$.*?^  name: (\S+)$", one, re.MULTILINE | re.DOTALL), one) for one in text.split("\n---\n")]
    return {f"{match[1]}/{match[2]}": one for match, one in objects if match}


def pods(values: dict[str, object]) -> dict[str, str]:
    """Returns the pod template of the members, of each hook and of a restore."""
    objects = render({**values, **RESTORE}).items()
    found = {name: text.split("\n  template:\n")[1] for name, text in objects if name.startswith(("Job/", "StatefulSet/"))}
    assert len(found) >= 3, found.keys()
    return found


def test_every_pod_takes_the_shared_settings():
    term = {"matchExpressions": [{"key": "by-affinity", "operator": "Exists"}]}
    values = {
        "podAnnotations": {"by-annotation": "yes"},
        "podLabels": {"by-label": "yes"},
        "nodeSelector": {"by-selector": "yes"},
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}},
        "tolerations": [{"key": "by-toleration"}],
        "priorityClassName": "by-priority",
        "resources": {"limits": {"by-resources": 1}},
        "jobs": {"resources": {"limits": {"by-resources": 1}}},
    }
    for name, pod in pods(values).items():
        for word in ("annotation", "label", "selector", "affinity", "toleration", "priority", "resources"):
            assert f"by-{word}" in pod, name
        assert "serviceAccountName: kelson\n" in pod, name


def test_the_manuals_identities_and_a_secret_reach_the_members_and_a_restore():
    examples = re.findall(r"^```yaml\n(.*?)^```$", (ROOT / "docs/helm.md").read_text(), re.MULTILINE | re.DOTALL)
    expected = [
        ("azure.workload.identity/client-id", ["az://CONTAINER/PATH", "AZURE_STORAGE_ACCOUNT_NAME", "azure.workload.identity/use"]),
        ("iam.gke.io/gcp-service-account", ["gs://BUCKET/PATH"]),
    ]
    for example, (annotation, words) in zip(examples, expected, strict=True):
        objects = render(f"{example}restore: {json.dumps(RESTORE['restore'])}", flags=("--set", "archive.existingSecret=bucket"))
        assert annotation in objects["ServiceAccount/kelson"]
        [members] = [text for name, text in objects.items() if name.startswith("StatefulSet/")]
        for word in (*words, 'secretRef: {name: "bucket"}', "serviceAccountName: kelson\n"):
            assert word in members
            assert word in objects["Job/restore-3100000000000"]


def test_only_a_given_cluster_token_reaches_the_members():
    assert "--initial-cluster-token" not in render({})["StatefulSet/kelson"]
    assert '"--initial-cluster-token=1800000000"' in render({"clusterToken": 1800000000})["StatefulSet/kelson"]


def test_a_volume_that_is_too_small_for_the_quota_is_a_warning():
    cases: list[tuple[dict[str, object], str]] = [
        ({}, ""),
        ({"persistence": {"size": "4.5Gi"}}, ""),
        ({"persistence": {"size": "1G"}}, "4608Mi"),
        ({"persistence": {"size": "1Gi"}, "extraArgs": ["--quota-backend-bytes=-1"]}, ""),
        ({"persistence": {"size": "1Gi"}, "extraArgs": ["--quota-backend-bytes=268435456"]}, ""),
        ({"extraArgs": ["--quota-backend-bytes=8589934592"]}, "16896Mi"),
        ({"extraEnv": [{"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "8589934592"}]}, "16896Mi"),
        ({"extraEnv": [{"name": "ETCD_QUOTA_BACKEND_BYTES", "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}]}, ""),
    ]
    with tempfile.TemporaryDirectory() as scratch:
        # `helm template` prints no notes, so a copy of the chart puts them into an object.
        chart = Path(shutil.copytree(CHART, Path(scratch) / "chart"))
        notes = '{{ include (print .Template.BasePath "/NOTES.txt") . | quote }}'
        (chart / "templates/notes.yaml").write_text(f"kind: Notes\nmetadata:\n  name: notes\ntext: {notes}\n")
        for values, needed in cases:
            assert "".join(re.findall(r"needs (\d+Mi)", render(values, chart)["Notes/notes"])) == needed, values


def test_only_the_jobs_opt_out_of_a_sidecar():
    values = {"podAnnotations": {"inject": "true", "kept": "yes"}, "jobs": {"podAnnotations": {"inject": "false"}}}
    for name, pod in pods(values).items():
        assert f'{{"inject":"{json.dumps(not name.startswith("Job/"))}","kept":"yes"}}' in pod, name


def test_no_job_gets_an_annotation_of_the_members_container():
    key = "container.apparmor.security.beta.kubernetes.io/kelson"
    for name, pod in pods({"podAnnotations": {key: "runtime/default"}}).items():
        assert (key in pod) == name.startswith("StatefulSet/"), name


def test_no_label_makes_a_job_a_member():
    for name, pod in pods({"podLabels": {"app.kubernetes.io/component": "member"}}).items():
        assert ("component: member" in pod) == name.startswith("StatefulSet/"), name


def test_numbers_reach_flags_and_variables_as_digits():
    text = "".join(pods({"autoCompactionRetention": 1000000}).values())
    assert '"--auto-compaction-retention=1000000"' in text
    assert "--new-revision=3100000000000\n" in text
    values = {
        "restored": 20261229,
        "restoredRevision": 3200000000000,
        "extraEnv": [{"name": "ETCD_QUOTA_BACKEND_BYTES", "value": 8589934592}],
        "podSecurityContext": {"runAsUser": 1000680000},
        "resources": {"limits": {"memory": 4294967296}},
    }
    text = "".join(pods(values).values())
    assert '"--restored=20261229"' in text
    assert '"--new-revision=3200000000000"' in text
    assert text.count('value: "8589934592"') == 2
    assert not re.search(r"\de\+\d", text)


def test_compaction_near_the_quota_is_on_by_a_variable_that_an_older_image_ignores():
    def members(values: dict[str, object]) -> str:
        return render(values)["StatefulSet/kelson"]

    for values in ({}, {"image": {"tag": "3.7.1-kelson.0.4.0"}}):
        assert '{name: ETCD_COMPACT_NEAR_QUOTA, value: "true"}' in members(values)
        assert "--compact-near-quota" not in members(values)
    # Without the variable, it would be on for Kubernetes' data.
    assert '{name: ETCD_COMPACT_NEAR_QUOTA, value: "false"}' in members({"compactNearQuota": False})
    # Helm deletes a key whose value is null, as if the release's chart had never had it.
    for values in ({"compactNearQuota": None}, {"extraArgs": ["--compact-near-quota=false"]}):
        assert "ETCD_COMPACT_NEAR_QUOTA" not in members(values)
    assert 'ETCD_QUOTA_PREFIX_BYTES, value: "/a/*/=100,/b/=-1"' in members({"prefixQuotas": ["/a/*/=100", "/b/=-1"]})


def test_a_release_without_a_rejoin_delay_gets_none():
    assert 'REJOIN_DELAY, value: "0s"' in render({"rejoinDelay": None})["StatefulSet/kelson"]


def test_each_tenants_leases_can_be_exempt():
    assert '"/*/=100,/*/leases/=-1"' in render({"prefixQuotas": ["/*/=100", "/*/leases/=-1"]})["StatefulSet/kelson"]


def test_the_name_and_the_service_can_be_chosen():
    objects = render({"fullnameOverride": "store", "service": {"type": "LoadBalancer", "annotations": {"internal": "yes"}}})
    assert [name for name in objects if "/store" not in name] == []
    assert re.search(r'(?s)\{"internal":"yes"\}.*type: LoadBalancer', objects["Service/store"])
    assert not re.search("internal|LoadBalancer", objects["Service/store-members"])


def test_a_hook_ends_before_helms_default_timeout():
    for values, seconds in (({}, 240), ({"shrinkTimeout": "1h02m3s"}, 7446), ({"shrinkTimeout": "0s"}, 15)):
        assert f"activeDeadlineSeconds: {seconds}\n" in render(values)["Job/kelson-shrink"]


def test_a_copy_of_the_chart_is_complete():
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(CHART, Path(directory, "chart"), symlinks=True)
        objects = render({"monitoring": {"rules": {"enabled": True}, "dashboard": {"enabled": True}}}, copy)
    assert "KelsonFeatureLevelHeldBack" in objects["PrometheusRule/kelson"]
    assert "panels" in objects["ConfigMap/kelson-dashboard"]


def test_only_a_restore_from_a_claim_changes_the_group_of_every_file():
    from_claim = {"restore": {"revision": 1000, "snapshot": {"claimName": "backups"}}}
    for name, text in render(from_claim).items():
        if name.startswith(("Job/", "StatefulSet/")):
            assert "fsGroup: 65532" in text, name
            assert ("OnRootMismatch" in text) == (name != "Job/restore-1000"), name
    assert "OnRootMismatch" in render(RESTORE)["Job/restore-3100000000000"]
