"""Runs the tests in go/, which use etcd's Go client. To run only one: KELSON_BIN=<binary> go test -C e2e/clients/go -run NAME"""

import pytest

from e2e.lab.processes import run_suite
from e2e.lab.tools import kelson, program, require


def go_test(server, *selection):
    run_suite(program("go"), "test", "-C", "e2e/clients/go", "-count=1", "-timeout=600s", *selection, "./...", variables={"KELSON_BIN": server})


@pytest.mark.ci
def test_go_client():
    require("haproxy")
    go_test(kelson(), "-skip=Innocent")


@pytest.mark.ci
def test_well_behaved_go_clients_trigger_no_safeguard():
    go_test(kelson(), "-run=Innocent")


@pytest.mark.long
def test_etcd_serves_the_well_behaved_go_clients():
    """This validates the tests: a client counts as well-behaved only if etcd serves it."""
    go_test(program("etcd"), "-run=Innocent")
