"""A cluster that the last release has migrated from etcd keeps its way back."""

import pytest

from e2e.lab.tools import released_kelson
from e2e.migration.test_real_hosts import LEAVE, Rhel


@pytest.mark.long
def test_a_cluster_that_the_last_release_adopted_can_leave(lab):
    layout = Rhel(lab, 1)
    layout.workstation.install(released_kelson(), "/opt/released/kelson")
    layout.run(f"/opt/released/{layout.adopt}")
    layout.serves("kelson")
    layout.run(LEAVE)
    layout.serves("etcd")
