"""Replaced pods get new addresses, while the cluster's name servers still have the old ones in their caches."""

import time

import pytest

from e2e.helm.release import Release
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.long


def test_writes_resume_when_two_pods_are_replaced_together(namespace_with_dns_cache):
    namespace = namespace_with_dns_cache
    with Release(namespace) as release:
        release.install("replicaCount=3")
        client = release.start_client()
        client.check("installed", 3)
        survivor, replaced = namespace.pod("kelson-0"), ("kelson-1", "kelson-2")
        addresses = {pod.address for pod in release.members()}
        namespace.delete_pods(*replaced)
        # The Service would add the delay of the readiness probe, so this write goes to the pod.
        eventually("a write", lambda: client.call("kv/put", {"key": "a2V5"}, survivor))
        resumed = time.time()
        pods = [namespace.wait_until_running(name) for name in replaced]
        assert addresses.isdisjoint(pod.address for pod in pods)
        delay = resumed - max(pod.started_at for pod in pods)
        print(f"writes resumed {delay:.1f} s after the new containers had started")
        assert delay < 8
        client.check("replaced two pods together", 3)
