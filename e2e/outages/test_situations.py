"""The outage suite, with one test for each seed. suite.py states the rules, and `--seeds` selects other situations."""

from dataclasses import asdict

import pytest

from e2e.lab.tools import kelson, program
from e2e.outages import report
from e2e.outages.outcomes import Results
from e2e.outages.plugin import label
from e2e.outages.suite import Suite, draw


def pytest_generate_tests(metafunc):
    metafunc.parametrize("seed", metafunc.config.getoption("seeds"), ids=lambda seed: label(seed, draw(seed).event.description))


@pytest.mark.long
def test_kelson_is_about_as_available_as_etcd(seed, sandboxes, scratch, pytestconfig, record_property):
    binaries = {"kelson": kelson(), "etcd": program("etcd")}
    verdict = Suite(binaries, Results(pytestconfig.getoption("results")), sandboxes, scratch).judge(seed)
    record_property("measurement", report.line(verdict))
    record_property("verdict", {"seed": seed, "tries": asdict(verdict)["tries"], "failures": verdict.failures})
    assert not verdict.failures, f"{report.line(verdict)}\nTo replay: pytest e2e/outages/test_situations.py --seeds={seed}"
