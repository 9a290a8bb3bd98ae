"""Keeps the scenarios in step with docs/helm.md."""

from pathlib import Path

import pytest

from e2e.helm.release import BLOCKS


@pytest.mark.ci
def test_a_scenario_follows_each_block_of_the_charts_manual():
    scenarios = "".join(path.read_text() for path in Path(__file__).parent.glob("*.py"))
    assert BLOCKS
    assert [name for name in BLOCKS if f'.follow("{name}"' not in scenarios] == []
