"""The fixtures that provide a lab of hosts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.lab.hosts import Lab


@pytest.fixture
def lab(scratch: Path) -> Iterator[Lab]:
    """A running lab without hosts. If the test fails, the hosts' journals are kept as text."""
    yield from running_lab(scratch)


@pytest.fixture(scope="module")
def module_lab(module_scratch: Path) -> Iterator[Lab]:
    """Like `lab`, for hosts that the tests of one module share."""
    yield from running_lab(module_scratch)


def running_lab(scratch: Path) -> Iterator[Lab]:
    with Lab(scratch / "lab") as lab:
        yield lab
    # pytest shows this output, and keeps the directory, only if the test failed.
    print(f"The hosts' journals are in {lab.journals}")
