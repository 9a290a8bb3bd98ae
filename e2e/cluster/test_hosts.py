"""Checks how `kelson cluster` uses the service, the tools and the data directories of a host."""

import re
import shlex
import signal
import subprocess

import pytest

from e2e.cluster.steps import APPLY
from e2e.lab.members import Member, loopback
from e2e.lab.site import Site, expect
from e2e.lab.tools import ROOT, kelson, require

NEW_DISK = "/srv/new-disk"


@pytest.mark.release
def test_a_rolling_restart_ends_at_the_first_member_that_fails(lab):
    site = Site(lab, 5, 5)
    site.run(APPLY)
    pids = site.pids()
    for host in site.hosts:
        host.write("/etc/systemd/system/kelson.service.d/broken.conf", "[Service]\nExecStartPre=/bin/false\n")
        host.run("systemctl daemon-reload")
    site.fails("kelson cluster restart . --yes", "was healthy when this command began")
    assert sum(old != new for old, new in zip(pids, site.pids(), strict=True)) == 1


@pytest.mark.release
def test_a_host_with_needrestart_gets_the_exemption(lab):
    require("perl")
    site = Site(lab, 1, 1)
    (m1,) = site.hosts
    site.run(APPLY)
    pids = site.pids()
    m1.run("mkdir -p /etc/needrestart/conf.d")
    expect("an exemption from needrestart", site.run(APPLY))
    assert site.pids() == pids
    assert (m1.root / "etc/needrestart/conf.d/kelson.conf").read_text() == (ROOT / "deploy/debian/needrestart.conf").read_text()
    # needrestart evaluates the file as Perl, and matches each key against the names of the units.
    check = 'do "/etc/needrestart/conf.d/kelson.conf"; for $unit (@ARGV) { $unit =~ $_ and print "$unit $nrconf{override_rc}{$_}" for keys %{$nrconf{override_rc}} }'
    assert m1.run(f"perl -e {shlex.quote(check)} kelson.service kelson-backup.service").strip() == "kelson.service 0"


@pytest.mark.ci
def test_wal_dump_prints_the_summary_that_recover_reads(scratch):
    """`kelson cluster recover` of every release parses this line on hosts that may run another release."""
    identity = loopback("m1")
    with Member(kelson(), identity, [identity], directory=scratch) as member:
        member.await_reads()
        member.stop(signal.SIGTERM)
    arguments = [kelson(), "wal-dump", "--data-dir", member.data, "--wal-dir", "", "--to-index", "0"]
    summary = subprocess.run(arguments, capture_output=True, text=True, check=True).stderr
    assert re.search(r"(?m)^member \w+ of cluster \w+: entries from \d+, last T\d+-\d+, committed ", summary), summary


@pytest.mark.release
@pytest.mark.parametrize("command", ["replace . m3", "restore . ~/backup.db", "recover . --without m1"])
def test_a_recreated_member_uses_its_new_data_directory(lab, command):
    """The old data directory of m3 still has data, which must be set aside."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run(APPLY)
    site.put("first")
    site.run(f"kelson snapshot save ~/backup.db; sed -i 's|^ETCD_DATA_DIR=.*|ETCD_DATA_DIR={NEW_DISK}|' m3/kelson.env")
    members = [m1, m2, m3]
    if command.startswith("replace"):
        m3.run("systemctl stop kelson")
    elif command.startswith("recover"):
        members.remove(m1)
        m1.power_off()
        m2.run("systemctl stop kelson")
        m3.run("systemctl stop kelson; rm /var/lib/kelson/member/identity")
    site.run(f"kelson cluster {command} --yes")
    site.check(*members)
    assert m3.run(f"ls /var/lib/kelson; ls {NEW_DISK}").split() == ["member.old.1", "member"]
    expect("nothing to change", site.run("kelson cluster apply . --dry-run"))


@pytest.mark.release
def test_a_removed_member_whose_data_had_moved_can_be_added_again(lab):
    """The new member gets the default path from the first member's settings, while its host still names the old path."""
    site = Site(lab, 3, 3)
    site.run(f"sed -i 's|^ETCD_DATA_DIR=.*|ETCD_DATA_DIR={NEW_DISK}|' m3/kelson.env; {APPLY}")
    site.put("first")
    site.run("kelson cluster remove . m3 --yes; kelson cluster add . m3=10.0.0.3 --yes")
    site.check(*site.hosts)


@pytest.mark.release
def test_a_restore_to_an_unusable_path_is_repeated_after_the_edit_is_undone(lab):
    """The unit hides /home from the member."""
    site = Site(lab, 1, 1)
    site.run(APPLY)
    site.put("first")
    restore = "kelson cluster restore . ~/backup.db --yes"
    site.run("kelson snapshot save ~/backup.db; cp m1/kelson.env ~; sed -i 's|^ETCD_DATA_DIR=.*|ETCD_DATA_DIR=/home/data|' m1/kelson.env")
    site.fails(restore, "cannot access data directory")
    site.run(f"cp ~/kelson.env m1; {restore}")
    site.check(*site.hosts)
