"""The chart's scenarios share one Kubernetes cluster, and each has a namespace of its own."""

import pytest

from e2e.conftest import create_scratch
from e2e.helm.release import Release
from e2e.lab.hosts import Lab
from e2e.lab.kubernetes import NAMESPACE_WITH_DNS_CACHE, Cluster
from e2e.lab.kubernetes_namespace import Namespace


@pytest.fixture(scope="package")
def cluster(request):
    with Lab(create_scratch(request) / "lab") as lab, Cluster(lab) as cluster:
        yield cluster


@pytest.fixture
def namespace(cluster, request):
    # The name is part of the members' certificates and URLs, so it stays short.
    name = request.node.name.removeprefix("test_").replace("_", "-")[:30].rstrip("-")
    print(f"The hosts' journals, the pods' logs and the last state of the namespace {name} are in {cluster.lab.journals}")
    with Namespace(cluster, name) as namespace:
        yield namespace


@pytest.fixture
def namespace_with_dns_cache(cluster):
    with Namespace(cluster, NAMESPACE_WITH_DNS_CACHE) as namespace:
        yield namespace


@pytest.fixture
def release(namespace):
    """The release `kelson`, which is not installed yet."""
    with Release(namespace) as release:
        yield release


@pytest.fixture
def client(release):
    """Installs the release with auth, encryption and an archive, and returns a client that is writing."""
    return release.install_with_all_features()
