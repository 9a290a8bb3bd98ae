"""Runs the shell scenarios of this directory. The comment at the top of each script says what the script checks."""

from pathlib import Path

import pytest

from e2e.lab import tools
from e2e.lab.processes import run_suite

pytestmark = pytest.mark.long

HERE = Path(__file__).resolve().parent
# The variables through which a script can receive a Kubernetes program.
PROGRAMS = {"kube-apiserver": "KUBE_APISERVER", "kube-controller-manager": "KUBE_CONTROLLER_MANAGER", "kubectl": "KUBECTL"}
# These variables select another variant of a scenario, or make it pass more easily, so the caller's values are ignored.
VARIANTS = ("ETCD", "LOST_WRITES", "SHADOW", "SKIP", "STAY", "STOP", "WITNESS")


@pytest.fixture
def run_script(scratch, monkeypatch):
    """Returns a function that runs a script with kube-apiserver, further `programs` and `variables`. The logs go to the scratch directory."""
    for name in VARIANTS:
        monkeypatch.delenv(name, raising=False)

    def run(script, *programs, **variables):
        tools.require("bash", "curl", "jq", "openssl")
        paths = {PROGRAMS[name]: tools.program(name) for name in ("kube-apiserver", *programs)}
        run_suite("bash", HERE / script, variables={**paths, "KELSON": tools.kelson(), "ARTIFACTS": scratch, **variables})

    return run


@pytest.fixture(params=["kelson", "etcd"])
def members(request):
    """The variables that make a script start members of Kelson or of etcd. The commands under test are Kelson's in both cases."""
    return {"ETCD": tools.program("etcd")} if request.param == "etcd" else {}


def test_first_light(run_script):
    run_script("first-light.sh")


def test_quotas(run_script):
    run_script("quotas.sh", "kube-controller-manager", WITNESS="c")


def test_replica(run_script):
    run_script("replica.sh")


def test_put_back(run_script):
    run_script("put-back.sh", "kube-controller-manager", "kubectl")


def test_namesakes(run_script):
    run_script("namesakes.sh", "kube-controller-manager", "kubectl")


def test_undo(run_script, members):
    run_script("undo.sh", "kubectl", **members)


def test_history(run_script):
    run_script("history.sh", "kube-controller-manager", "kubectl")


def test_inspect(run_script, members):
    run_script("inspect.sh", "kubectl", **members)


def test_informers(run_script):
    tools.require("go")
    run_script("informers.sh")


@pytest.mark.parametrize("release", ["3.5", "reference"])
def test_no_acknowledged_object_is_lost_on_the_way_to_kelson_back_and_there_again(run_script, release):
    etcd = tools.program("etcd") if release == "reference" else tools.peers() / release / "etcd"
    if not etcd.is_file():
        tools.missing(f"etcd {release} (run .ci/fetch-etcd old)")
    run_script("from-etcd.sh", ETCD=etcd)


def test_a_paused_apiserver_on_a_slow_link_is_not_refused_and_loses_no_watch(run_script):
    tools.require("ip", "python3", "tc", "unshare")
    run_script("slow-link.sh")
