"""Clusters of three hosts that start on the real binary of the last release, with and without the Debian package."""

import subprocess

import pytest

from e2e.docs.bucket import Bucket
from e2e.lab.hosts import LAB_ADDRESS
from e2e.lab.pages import blocks
from e2e.lab.site import Site, expect
from e2e.lab.tools import kelson, released_kelson
from e2e.packages import dpkg
from e2e.packages.building import package_of_release, package_under_test, version_of

pytestmark = pytest.mark.long


def versions(reports):
    return {report["version"] for report in reports}


def test_a_packaged_cluster_is_upgraded_one_host_at_a_time(lab):
    released = released_kelson()
    site = Site(lab, 3, 3)
    for host in site.hosts:
        dpkg.install(host, package_of_release(version_of(released), released))
    expect("Checked m1, m2, m3.", site.run("kelson cluster apply . --yes"))
    archive = blocks("backup.md")["Turn on the archive 1"].replace("cluster apply", "cluster apply --yes")
    bucket = Bucket(lab, archive)
    for host in lab.hosts.values():
        bucket.introduce(host)
    site.run(archive)
    site.put("released")
    assert versions(site.check(*site.hosts)) == {version_of(released)}
    # A host that has the package keeps it.
    assert not any((host.root / "usr/local/bin/kelson").exists() for host in site.hosts)

    with site.writing(*site.hosts):
        for host in site.hosts:
            before = site.state()
            dpkg.install(host, package_under_test())
            assert site.state() == before
            site.run(f"kelson cluster restart . {host.name} --yes")
    assert versions(site.check(*site.hosts)) == {version_of(kelson())}
    expect("nothing to change", site.run("kelson cluster apply ."))

    # A bucket that cannot be reached must not keep a member from serving.
    subprocess.run(lab.command("ip", "address", "delete", f"{LAB_ADDRESS}/24", "dev", "bridge0"), check=True)
    for host in site.hosts:
        host.reboot()
    for host in site.hosts:
        host.run("systemctl is-enabled kelson; systemctl start kelson")
        assert host.unit_property("NRestarts") == "0"
    site.check(*site.hosts)


def test_bare_hosts_get_the_last_release_an_upgrade_and_a_restore(lab):
    released = released_kelson()
    site = Site(lab, 3, 3, flags="")
    expect("Checked m1, m2, m3.", site.run(f"kelson cluster apply . --yes --binary {lab.share(released)}"))
    site.put("released")
    assert version_of(kelson()) not in versions(site.check(*site.hosts))

    site.run("kelson cluster upgrade . --yes; kelson snapshot save ~/backup.db")
    site.put("later")
    before = site.check(*site.hosts)
    assert versions(before) == {version_of(kelson())}

    site.run("kelson cluster restore . ~/backup.db --yes")
    del site.written["/app/later"]
    assert all(report["revision"] > before[0]["revision"] for report in site.check(*site.hosts))
    for host in site.hosts:
        host.run("systemctl is-enabled kelson; test -d /var/lib/kelson/member.replaced")
        assert (host.unit_property("ActiveState"), host.unit_property("NRestarts")) == ("active", "0")
    expect("nothing to change", site.run("kelson cluster apply ."))
