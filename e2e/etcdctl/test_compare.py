"""Runs compare.sh, which compares what etcdctl prints for Kelson with what it prints for etcd."""

from pathlib import Path

import pytest

from e2e.lab.processes import run_suite
from e2e.lab.tools import kelson, program


@pytest.mark.ci
def test_etcdctl_prints_the_same_for_kelson_and_etcd():
    run_suite("bash", Path(__file__).with_name("compare.sh"), variables={"ETCD": program("etcd"), "KELSON": kelson(), "ETCDCTL": program("etcdctl")})
