import pytest

from e2e.lab.tools import kelson, program


@pytest.fixture(params=["etcd", "kelson"])
def server(request):
    """The binary of the members. Kelson's commands must print what etcdctl prints with both servers."""
    return kelson() if request.param == "kelson" else program("etcd")
