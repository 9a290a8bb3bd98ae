"""Programs on other client libraries during a fault. libraries.py has the faults and the rules."""

from functools import partial

import pytest

from e2e.lab.sandbox import require_sandboxes
from e2e.lab.tools import kelson, program
from e2e.outages.libraries import FAULTS, compare, judge
from e2e.outages.library_builds import LIBRARIES


@pytest.fixture(scope="module")
def servers():
    require_sandboxes()
    return {"kelson": kelson(), "etcd": program("etcd")}


@pytest.fixture(scope="module")
def programs(pytestconfig):
    """The command that starts the program of each selected library."""
    return {library: LIBRARIES[library].build() for library in pytestconfig.getoption("library") or LIBRARIES}


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_client_libraries_do_as_well_as_on_etcd(fault, servers, programs, sandboxes, scratch, pytestconfig, record_property):
    directories = [scratch / f"{fault}-{number + 1}" for number in range(pytestconfig.getoption("tries"))]
    failures = judge(partial(compare, fault, servers, programs, sandboxes, partial(record_property, "measurement")), directories)
    assert not failures, "\n".join(failures)
