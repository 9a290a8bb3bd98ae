"""An application on etcd's Go client during a fault. application.py has the scenarios and the rules."""

from functools import cache, partial

import pytest

from e2e.lab.tools import kelson, program, require
from e2e.outages import application
from e2e.outages.plugin import label

SCENARIOS = dict(enumerate(application.scenarios(), start=1))


def pytest_generate_tests(metafunc):
    chosen = metafunc.config.getoption("scenarios") or list(SCENARIOS)
    if max(chosen) > len(SCENARIOS):
        pytest.fail(f"--scenarios: there are only {len(SCENARIOS)} scenarios", pytrace=False)
    metafunc.parametrize("number", chosen, ids=lambda number: label(number, SCENARIOS[number].name))


@pytest.fixture(scope="module")
def build(module_scratch):
    """Returns a function that builds the application with a version of the client, once for each version."""
    require("go")
    return cache(partial(application.build, directory=module_scratch))


@pytest.mark.long
def test_go_application_keeps_working(number, sandboxes, build, scratch, pytestconfig, record_property):
    scenario = SCENARIOS[number]
    servers = [kelson(), *(pytestconfig.getoption("control") or [program("etcd")])]
    measurements, failures = application.judge(scenario, servers, build(scenario.client_version), sandboxes, scratch)
    record_property("measurement", "\n    ".join([f"{number:2} {scenario.name}", *measurements]))
    assert not failures, "\n".join(measurements)
