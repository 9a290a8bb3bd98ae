"""Runs mixin.sh, which evaluates the alert rules and dashboard queries of etcd's mixin on Kelson's metrics."""

from pathlib import Path

import pytest

from e2e.lab.processes import run_suite
from e2e.lab.tools import kelson, require


@pytest.mark.long
def test_etcds_alert_rules_and_dashboard_work_with_kelson(scratch):
    require("curl", "go", "jq", "openssl")
    run_suite("bash", Path(__file__).with_name("mixin.sh"), variables={"KELSON": kelson(), "ARTIFACTS": scratch, "SKIP": ""})
