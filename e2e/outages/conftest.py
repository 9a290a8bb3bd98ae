import pytest

from e2e.lab.sandbox import Sandboxes, require_sandboxes


@pytest.fixture
def sandboxes():
    """Runs functions in namespaces of their own, and kills what is left of them after the test."""
    require_sandboxes()
    with Sandboxes() as sandboxes:
        yield sandboxes
