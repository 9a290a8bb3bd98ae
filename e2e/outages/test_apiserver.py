"""A real kube-apiserver during a fault of its store. To validate these tests, set KELSON to an etcd binary."""

import re

import pytest

from e2e.lab.tools import kelson, program
from e2e.outages import apiserver_dns, apiserver_failover

pytestmark = pytest.mark.long


def test_apiserver_writes_resume_when_the_leader_dies_without_dns(sandboxes, scratch, record_property):
    summary, failures = sandboxes.call(apiserver_dns.run, (kelson(), program("kube-apiserver")), scratch / "run")
    record_property("measurement", f"the leader dies without DNS: {summary}")
    assert not failures, summary


@pytest.mark.parametrize("fault", apiserver_failover.FAULTS, ids=lambda fault: re.sub(r"\W+", "-", fault))
def test_apiserver_stays_ready_while_one_member_is_unhealthy(fault, sandboxes, scratch, record_property):
    summary, failures = sandboxes.call(apiserver_failover.run, (kelson(), program("kube-apiserver"), fault), scratch / "run")
    record_property("measurement", f"{fault}: {summary}")
    assert not failures, summary
