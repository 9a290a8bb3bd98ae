"""Kelson's Debian package under the real dpkg and systemd: its installation, upgrades, removal and purge."""

import pytest

from e2e.lab.site import expect
from e2e.lab.tools import ROOT
from e2e.lab.waiting import eventually
from e2e.packages import dpkg
from e2e.packages.building import package_of_release, package_under_test, releases

pytestmark = pytest.mark.release

CONFIGURATION = "find /etc/kelson -type f -printf '%p %u:%g %m\\n' | sort; grep -rn '' /etc/kelson | sort"
EDITS = {
    "unedited": ":",
    "edited": "echo 'name: edited' >> /etc/kelson/kelson.yaml; echo ETCD_QUOTA_BACKEND_BYTES=123456789 >> /etc/kelson/kelson.env",
    "deleted": "rm /etc/kelson/kelson.yaml; echo ETCD_NAME=edited > /etc/kelson/kelson.env",
}


@pytest.fixture
def host(lab):
    return lab.add_host("m1", "10.0.0.1")


def start_and_write(host):
    host.run("export ETCDCTL_COMMAND_TIMEOUT=1m; systemctl enable --quiet --now kelson; kelson put greeting hello")


def has_greeting(host):
    return host.run("kelson get greeting --print-value-only") == "hello\n"


def identity_and_quota(host):
    return host.run("kelson member list; curl -fsS http://localhost:2379/metrics | grep ^etcd_server_quota_backend_bytes")


def test_the_installation_starts_nothing_and_the_service_then_runs_in_its_sandbox(host):
    dpkg.install(host, package_under_test())
    assert (host.unit_property("ActiveState"), host.unit_property("UnitFileState")) == ("inactive", "disabled")
    assert host.run("stat -c '%U:%G %a' /var/lib/kelson; ls -A /var/lib/kelson") == "kelson:kelson 700\n"
    assert "kelson" not in host.run("systemd-analyze verify --man=no kelson.service")
    # The threshold is ten times the rating.
    host.run("systemd-analyze security --threshold=30 kelson.service")

    start_and_write(host)
    assert host.run(f"stat -c %U /proc/{host.member_pid()}") == "kelson\n"
    expect(host.run("cat /etc/machine-id").strip(), host.run("kelson member list"))
    host.reboot()
    eventually("the member's start", lambda: host.unit_property("ActiveState") == "active")
    assert has_greeting(host)


def test_the_first_installation_adds_only_missing_files_and_only_a_purge_deletes_them(host):
    host.write("/etc/kelson/kelson.yaml", "name: provisioned\n")
    dpkg.install(host, package_under_test())
    start_and_write(host)
    expect("provisioned", host.run("kelson member list"))
    configuration = host.run(CONFIGURATION)

    host.run("dpkg --remove kelson")
    assert (host.member_pid(), host.unit_property("LoadState")) == (0, "not-found")
    assert host.run("find /etc/systemd -name kelson.service") == ""
    dpkg.install(host, package_under_test())
    assert host.run(CONFIGURATION) == configuration
    assert host.member_pid() == 0
    host.run("systemctl start kelson")
    assert has_greeting(host)

    expect("keeping the data in /var/lib/kelson", host.run("dpkg --purge kelson"))
    assert host.member_pid() == 0
    assert not (host.root / "etc/kelson").exists()
    dpkg.install(host, package_under_test())
    for name in ("kelson.env", "kelson.yaml"):
        assert (host.root / "etc/kelson" / name).read_text() == (ROOT / "deploy/systemd" / name).read_text()
    host.run("echo 'name: provisioned' >> /etc/kelson/kelson.yaml; systemctl start kelson")
    assert has_greeting(host)


def test_a_purge_keeps_the_operators_files_and_deletes_an_empty_data_directory(host):
    dpkg.install(host, package_under_test())
    host.write("/etc/kelson/data.keys", "the only copy\n")
    assert "keeping the data" not in host.run("dpkg --purge kelson")
    assert host.run("find /etc/kelson /var/lib -path '*kelson*'").split() == ["/etc/kelson", "/etc/kelson/data.keys"]


@pytest.mark.parametrize("edit", EDITS)
def test_an_upgrade_and_a_rollback_restart_nothing_and_keep_the_configuration(host, edit):
    last_release = package_of_release(next(iter(releases())))
    dpkg.install(host, last_release)
    host.run(EDITS[edit])
    start_and_write(host)
    # The upgrade's only change hides the credentials from other users, and a rollback keeps them hidden.
    before = host.run(CONFIGURATION).replace("kelson.env root:root 644", "kelson.env root:root 640"), identity_and_quota(host)
    for package in (package_under_test(), package_under_test(), last_release):
        pid = host.member_pid()
        dpkg.install(host, package)
        assert (host.member_pid(), host.unit_property("UnitFileState"), host.unit_property("NeedDaemonReload")) == (pid, "enabled", "no")
        host.run("systemctl restart kelson")
        assert (host.run(CONFIGURATION), identity_and_quota(host)) == before
        assert has_greeting(host)
