"""Kelson's Debian package under the real dpkg and systemd: its installation, upgrades, removal and purge."""

import pytest

from e2e.lab.site import expect
from e2e.lab.tools import ROOT
from e2e.lab.waiting import eventually
from e2e.packages import dpkg
from e2e.packages.building import package_of_release, package_under_test, releases

pytestmark = pytest.mark.release

CONFIGURATION = "find /etc/kelson -type f -printf '%p %u:%g %m\\n' | sort; grep -rn '' /etc/kelson | sort"
UPGRADE_DROP_INS = "find /run/systemd/system -path '*/kelson.service.d/*'"
EDITS = {
    "unedited": ":",
    "edited": "echo 'name: edited' >> /etc/kelson/kelson.yaml; echo ETCD_QUOTA_BACKEND_BYTES=123456789 >> /etc/kelson/kelson.env",
    "deleted": "rm /etc/kelson/kelson.yaml; echo ETCD_NAME=edited > /etc/kelson/kelson.env",
}
# A process of release 0.8 exits with 0 after SIGTERM. This wrapper gives the server that behavior, so the tests need no build of that release.
EXITS_WITH_ZERO = """#!/bin/sh
trap 'kill $!; wait; exit 0' TERM
/usr/bin/kelson &
wait
"""
WRAPPED = "[Service]\nNotifyAccess=all\nExecStart=\nExecStart=/opt/old-kelson\nRestartSec=100ms\n"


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
    before = host.run(CONFIGURATION), identity_and_quota(host)
    for package in (package_under_test(), package_under_test(), last_release):
        pid = host.member_pid()
        dpkg.install(host, package)
        assert (host.member_pid(), host.unit_property("UnitFileState"), host.unit_property("NeedDaemonReload")) == (pid, "enabled", "no")
        assert host.run(UPGRADE_DROP_INS) == ""
        host.run("systemctl restart kelson")
        assert (host.run(CONFIGURATION), identity_and_quota(host)) == before
        assert has_greeting(host)


def test_a_process_of_release_0_8_keeps_its_restarts_until_the_next_start(host):
    dpkg.install(host, package_of_release("0.8.0"))
    host.write("/opt/old-kelson", EXITS_WITH_ZERO, 0o755)
    host.write("/etc/systemd/system/kelson.service.d/old.conf", WRAPPED)
    # The package's command must not keep systemd from running a later one of the operator.
    host.write("/etc/systemd/system/kelson.service.d/zzzz.conf", "[Service]\nExecStartPre=+/bin/sh -c 'echo start >> /run/starts'\n")
    start_and_write(host)

    # The new unit is in force from the unpacking on.
    dpkg.install(host, package_under_test(), "--unpack")
    assert host.unit_property("RestartPreventExitStatus") == ""
    host.run("dpkg --configure kelson")
    pid = host.member_pid()
    host.signal_member("TERM")
    eventually("the end of the old process", lambda: host.member_pid() != pid)
    eventually("the next state", lambda: host.unit_property("SubState") in ("running", "dead", "failed"))
    assert host.unit_property("SubState") == "running"
    assert has_greeting(host)
    assert host.run("cat /run/starts") == "start\nstart\n"
    assert host.run(UPGRADE_DROP_INS) == ""

    # From now on, an exit with 0 means that the member was removed from its cluster.
    host.signal_member("TERM")
    eventually("the member to stay stopped", lambda: host.unit_property("SubState") == "dead")
    assert host.run("cat /run/starts") == "start\nstart\n"


@pytest.mark.parametrize(("version", "own_unit"), [("0.8.0", "/etc"), ("0.8.0", "/run"), ("0.8.0", "/usr/local/lib"), ("0.9.0", None)])
def test_the_restart_rule_stays_for_a_later_release_and_for_the_operators_own_unit(host, version, own_unit):
    dpkg.install(host, package_of_release(version))
    if own_unit:
        host.write(f"{own_unit}/systemd/system/kelson.service", (ROOT / "deploy/systemd/kelson.service").read_text())
    dpkg.install(host, package_under_test())
    assert host.run(UPGRADE_DROP_INS) == ""
    assert host.unit_property("RestartPreventExitStatus") == "0"
