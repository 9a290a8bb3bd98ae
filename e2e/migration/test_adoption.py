"""`kelson cluster adopt` and `leave` on etcd clusters that run under systemd. layouts.py sets up those clusters."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from e2e.lab.hosts import Host
from e2e.lab.pages import blocks
from e2e.lab.site import expect, expect_shown, install_by_hand
from e2e.lab.tools import ROOT, kelson
from e2e.lab.waiting import eventually
from e2e.migration.layouts import (
    PKI,
    Debian,
    DebianWithTls,
    Kubespray,
    Layout,
    Pigsty,
    add_dependent,
    remove_unit,
    user_of_member,
    write_unit,
)

LEAVE = "kelson cluster leave prod --yes"


@contextmanager
def changing_nothing(layout: Layout) -> Iterator[None]:
    files, had_directory = layout.files(), layout.directory.exists()
    yield
    assert layout.files() == files and layout.directory.exists() == had_directory
    eventually("the removal of the agents", lambda: not any(list(host.root.glob("tmp/kelson-agent.*")) for host in layout.hosts))


@pytest.mark.ci
def test_a_playbooks_cluster_moves_and_returns(lab):
    layout = Kubespray(lab)
    check, move, go_back = (line.split("#")[0] for line in blocks("migration.md")["Migrate from etcd 1"].splitlines())
    assert all(command in (ROOT / "README.md").read_text() for command in (check, move, go_back))
    with changing_nothing(layout):
        output = layout.run(check)
        layout.fails(move, "there is no terminal")
    with layout.application():
        output += layout.run(f"{move} --yes")
        layout.serves("kelson")
        expect("already runs Kelson", layout.run(f"{move} --yes"))
        expect("nothing to change", layout.run("kelson cluster apply prod"))
        member_key = (layout.pki / "m1.key").read_bytes()
        assert not any(member_key in path.read_bytes() for path in layout.directory.rglob("*") if path.is_file())

        first = layout.members[0]
        layout.set_owners(first)
        first.run("systemctl enable --now etcd; systemctl restart etcd; systemctl restart kelson")
        layout.serves("kelson")
        output += layout.run(f"{go_back} --yes")
        layout.serves("etcd")
    expect_shown("migration.md", output)
    expect("already runs etcd", layout.run(LEAVE))
    layout.fails("kelson cluster apply prod --yes", "10.0.0.1 is set up to run etcd")
    first.run("systemctl stop etcd; systemctl start kelson; systemctl start etcd")
    layout.serves("etcd")


@pytest.mark.long
def test_an_adopted_cluster_is_managed_and_returns_later(lab):
    """It has a password and a WAL directory, and loses a machine on the way."""
    layout = Pigsty(lab, spare_hosts=1, wal_dir="/srv/fast/wal")
    layout.enable_auth()
    m1, m2, m3, spare = layout.hosts
    layout.fails(f"ETCDCTL_USER=root:wrong {layout.adopt}", "authentication failed")
    with layout.application():
        layout.run(layout.adopt)
        for host in layout.members:
            layout.set_owners(host)
        layout.run("kelson cluster apply prod --yes --set ETCD_COMPACT_NEAR_QUOTA=true")
        layout.run("cp -L /usr/local/bin/kelson newer; echo >> newer; kelson cluster upgrade prod --yes --binary newer")
        layout.serves("kelson")
    layout.run("kelson snapshot save backup.db; kelson put /app/lost value; kelson cluster restore prod backup.db --yes")
    layout.reboot()
    layout.serves("kelson")

    m3.power_off()
    layout.fails(LEAVE, "first remove or replace a member whose host is lost")
    layout.members = [m1, m2, spare]
    layout.names[spare] = m3.name
    layout.settings(spare)
    spare.run(f"chmod 755 {layout.keys}; chmod 644 {layout.keys}/*")
    layout.run(f"kelson cluster replace prod m3={spare.address} --yes")
    layout.export(ETCDCTL_ENDPOINTS=",".join(layout.url(host, 2379) for host in layout.members))
    layout.serves("kelson")
    layout.fails(LEAVE, "m3: etcd.service is not installed")
    layout.install(spare)
    layout.run("kelson cluster restart prod m3 --yes")
    assert spare.run("systemctl start etcd; systemctl is-active etcd || true") == "inactive\n"
    with layout.application():
        expect("differ from Kelson's in ETCD_COMPACT_NEAR_QUOTA", layout.run(LEAVE))
        layout.serves("etcd")
    layout.reboot()
    layout.serves("etcd")


@pytest.mark.release
def test_machines_that_the_playbook_has_rebuilt_join_again(lab):
    """The playbook starts an empty etcd on each, and two of those are a majority with the adopted cluster's ids."""
    layout = Pigsty(lab, initial_cluster_state="new")
    m1, m2, m3 = layout.members
    layout.run(layout.adopt)
    layout.serves("kelson")
    output = layout.run("kelson cluster pull prod --yes")
    assert "leader" in output and "another cluster" not in output and "Plan" not in output, output
    layout.issue("stranger")
    layout.fails(f"cp -a prod other; cp {PKI}/stranger.crt other/client-ca.crt; kelson cluster restart other --yes", "replace client-ca.crt")

    # The replacement has another member id than the playbook's etcd will have.
    m3.run("systemctl stop kelson")
    layout.run("kelson cluster replace prod m3 --yes")
    for host in (m3, m2):
        host.reinstall()
        layout.install(host)
        layout.fails(LEAVE, "m3: its etcd was not part of the migration")
    for host in (m2, m3):
        host.run("systemctl start --no-block etcd")
    layout.await_members(m2, m3)
    m1.power_off()
    assert "member.kelson" not in layout.fails(LEAVE, "may have the only copy")
    m1.boot()
    eventually("m1's start", lambda: m1.member_pid() != 0)
    pid = m1.member_pid()
    for command in (LEAVE, layout.adopt):
        layout.fails(command, "m3: its etcd was not part of the migration")
    layout.fails("kelson cluster recover prod --yes", "migration-by-hand.md#a-host-was-rebuilt-with-etcd")
    assert m1.member_pid() == pid
    for host in (m2, m3):
        host.run(f"systemctl stop etcd; mv {layout.data_dir}/member /srv")
    layout.run("kelson cluster recover prod --yes")
    for host in layout.members:
        layout.set_owners(host)
        assert user_of_member(host) == "etcd"
    layout.reboot()
    layout.serves("kelson")

    m1.run("echo 'auto-compaction-mode: bogus' >> /etc/etcd/etcd.conf")
    expect("m1: etcd's settings may be invalid", layout.run(f"{LEAVE} --dry-run"))
    m1.run("sed -i /bogus/d /etc/etcd/etcd.conf")
    layout.run(LEAVE)
    layout.serves("etcd")


@pytest.mark.release
def test_debians_package_can_be_purged(lab):
    layout = DebianWithTls(lab)
    with changing_nothing(layout):
        expect("The data goes to /var/lib/kelson", layout.run(f"{layout.adopt} --dry-run"))
        expect("NEVER PURGE", layout.run(f"{layout.adopt} --dry-run --in-place"))
    with layout.application():
        expect("COPIES", layout.run(layout.adopt))
        for host in layout.members:
            host.run("dpkg --purge etcd-server")
        layout.run("kelson cluster restart prod --yes")
        layout.serves("kelson")
        layout.fails(LEAVE, "etcd.service is not installed")
        for host in layout.members:
            layout.install(host)
            host.run("systemctl start etcd")
        layout.run(LEAVE)
        layout.serves("etcd")
        layout.run(layout.adopt)
        layout.serves("kelson")


@pytest.mark.release
def test_every_problem_is_listed_before_any_change(lab):
    layout = Debian(lab, spare_hosts=2)
    m1, m2, m3, wrapped, bare = layout.hosts
    write_unit(wrapped, "etcd.service", "[Service]\nExecStart=/bin/sh -c 'sleep 9999; true'\n")
    wrapped.run("systemctl start etcd")
    m1.run("mkdir -p /var/lib/kelson/member")
    add_dependent(m2, "patroni", "Requires=etcd.service")
    m2.run("systemctl start patroni")
    with changing_nothing(layout):
        output = layout.fails(f"kelson cluster adopt prod {' '.join(host.address for host in (m1, m2, wrapped, bare))} --yes", "Nothing was changed")
    for text in ("m1: both /var/lib/etcd/default and", "m2: patroni.service depends on", "m3: none of the hosts", "in a container", "it does not run etcd"):
        expect(text, output)
    m1.run("rm -r /var/lib/kelson")
    add_dependent(m2, "patroni", "Wants=etcd.service")
    m3.run("systemctl stop etcd")
    layout.fails(layout.adopt, "m3: etcd is not running")
    m3.run("systemctl start etcd")
    layout.fails(f"kelson init other a=10.0.0.9 > /dev/null; {layout.adopt.replace('prod', 'other')}", "directory of another cluster")
    layout.serves("etcd")


def break_unit(host: Host, unit: str, more: str = "") -> None:
    """Makes the next start of `unit` fail. `more` has further lines for its section `[Service]`."""
    write_unit(host, f"{unit}.service.d/zz.conf", f"[Service]\nExecStart=\nExecStart=/bin/sh -c 'echo out of order >&2; exit 1'\n{more}")


@pytest.mark.release
def test_a_server_that_does_not_start_leaves_the_other_in_charge(lab):
    layout = Debian(lab)
    m1, m2, m3 = layout.members
    with layout.application():
        break_unit(m2, "kelson")
        output = layout.fails(layout.adopt, "the switch to Kelson failed, because the member of m2 has exited")
        expect("The last log line of m2 is: out of order", output)
        layout.serves("etcd")
        remove_unit(m2, "kelson.service.d/zz.conf")
        layout.run(layout.adopt)
        layout.serves("kelson")

        for host in (m1, m3):
            break_unit(host, "etcd", "Restart=always\n")
        layout.fails(LEAVE, "the switch to etcd failed")
        layout.serves("kelson")
        for host in (m1, m3):
            remove_unit(host, "etcd.service.d/zz.conf")
        layout.run(LEAVE)
        layout.serves("etcd")


@pytest.mark.long
def test_the_way_back_spares_a_cluster_that_serves_and_rescues_one_that_does_not(lab):
    layout = Kubespray(lab, election_timeout=1000, heartbeat_interval=100)
    m1, m2, m3 = layout.members
    add_dependent(m1, "patroni", "After=etcd.service")
    layout.run(layout.adopt)
    m1.run("grep -x Before=patroni.service /etc/systemd/system/kelson.service.d/from-etcd.conf")
    layout.run("kelson cluster apply prod --yes --set ETCD_COMPACT_NEAR_QUOTA=true")
    urls = "--listen-peer-urls http://127.0.0.1:7001 --listen-client-urls http://127.0.0.1:4001 --advertise-client-urls http://127.0.0.1:4001"
    write_unit(m1, "events.service", f"[Service]\nType=notify\nExecStart=/usr/local/bin/etcd --data-dir /srv/events {urls}\n")
    m1.run("systemctl start events")
    layout.fails(f"kelson cluster adopt events {m1.address} --unit events --yes", "events.service cannot be migrated too. Nothing was changed")
    expect("name its unit with --unit", layout.run(f"kelson cluster adopt events {m1.address} --yes"))
    m1.run("systemctl stop events; cp /etc/etcd.env /etc/etcd.unforced; echo ETCD_FORCE_NEW_CLUSTER=true >> /etc/etcd.env")
    m3.run(f"systemctl stop kelson; rm {layout.data_dir}/member/wal/*.wal")
    output = layout.fails(LEAVE, "m1: etcd's settings have --force-new-cluster")
    expect("m3: its data cannot be converted", output)
    m1.run("mv /etc/etcd.unforced /etc/etcd.env")
    layout.serves("kelson", m1, m2)

    m3.run(f"rm -r {layout.data_dir}/member*")
    for host in (m1, m2):
        host.run("systemctl stop kelson")
    layout.interrupt(LEAVE, "==> Start etcd")
    for host in (m1, m2):
        host.run("systemctl stop etcd")
    for command in ("recover prod", "restore prod prod/before-kelson.db"):
        layout.fails(f"kelson cluster {command} --yes", "'kelson cluster leave prod' is unfinished")
    layout.fails(LEAVE, "migration-by-hand.md#a-member-stays-behind")
    layout.serves("etcd", m1, m2)

    layout.run(f"kelson member remove m3; until kelson member add m3 --peer-urls {layout.url(m3, 2380)}; do sleep 1; done")
    m3.run("sed -i s/STATE=new/STATE=existing/ /etc/etcd.env; rm /etc/systemd/system/etcd.service.d/kelson.conf; systemctl start etcd")
    layout.serves("etcd")
    expect("loses its previous ETCD_COMPACT_NEAR_QUOTA", layout.run(layout.adopt))
    layout.serves("kelson")


@pytest.mark.long
def test_the_last_machine_of_an_interrupted_way_back_has_the_data(lab):
    layout = Kubespray(lab, election_timeout=1000, heartbeat_interval=100)
    m1, m2, m3 = layout.members
    layout.run(layout.adopt)
    layout.serves("kelson")
    layout.await_members()
    layout.interrupt(LEAVE, "==> Start etcd")
    for host in (m2, m3):
        host.power_off()
    layout.fails(LEAVE, "migration-by-hand.md#a-host-is-lost")
    layout.run("rm prod/unfinished.json")
    layout.fails("kelson cluster recover prod --without m2,m3 --yes", "docs/migration.md")
    m1.run("echo ETCD_FORCE_NEW_CLUSTER=true >> /etc/etcd.env; rm -f /etc/systemd/system/etcd.service.d/kelson.conf; systemctl restart etcd")
    layout.serves("etcd", m1)


@pytest.mark.long
def test_interrupted_commands_are_continued(lab):
    """Each is killed at each step, and the machines lose their power. Either command then continues."""
    layout = Kubespray(lab, election_timeout=1000, heartbeat_interval=100)
    with layout.application():
        # After the switch, `adopt` prints that it waits only if a member is not healthy yet.
        for step in ("==> Install", "==> Repeat", "==> Stop etcd", r"Waiting for\|==> Compare"):
            layout.interrupt(layout.adopt, step)
            layout.reboot()
            layout.run(layout.adopt)
            layout.serves("kelson")
            layout.run(LEAVE)
        layout.run(layout.adopt)
        for step in ("==> Stop", "==> Read", "==> Convert", "==> Start etcd"):
            for command, program in ((layout.adopt, "kelson"), (LEAVE, "etcd")):
                layout.interrupt(LEAVE, step)
                layout.reboot()
                layout.run(command)
                layout.serves(program)
            layout.run(layout.adopt)


@pytest.mark.long
def test_a_machine_that_fails_during_the_move_leaves_etcd_in_charge(lab):
    layout = Debian(lab)
    m1, m2, m3 = layout.members
    write_unit(m3, "kelson.service.d/zz.conf", "[Service]\nExecStart=\nExecStart=/bin/sleep 9999\n")
    with layout.application():
        layout.run(f"{layout.adopt} > log 2>&1 & until grep -q 'Waiting for' log; do sleep 0.1; done")
        m3.power_off()
        output = layout.run("wait $! || true; cat log  # kelson cluster")
        expect("etcd is healthy on m1, m2.", output)
        layout.serves("etcd", m1, m2)
        (m3.root / "etc/systemd/system/kelson.service.d/zz.conf").unlink()
        m3.boot()
        layout.run(LEAVE)
        layout.serves("etcd")


@pytest.mark.long
def test_five_members_move_with_shadows(lab):
    """Their data has a disk of its own."""
    layout = Pigsty(lab, 5, election_timeout=3000)
    for host in layout.members:
        host.run(f"systemctl stop etcd; mount -n --bind {layout.data_dir} {layout.data_dir}; systemctl start etcd")
    layout.run("head -c 750000 /dev/urandom | base64 -w 0 > value; for N in $(seq 105); do kelson put /large/$N < value; done")
    with layout.application():
        expect("Convert a copy of the data on m5", layout.run(layout.adopt))
        layout.serves("kelson")
        for host in layout.members:
            expect("took over the shadow's copy", host.journal("kelson"))
        expect("nothing to change", layout.run("kelson cluster apply prod"))
        layout.run(LEAVE)
        layout.serves("etcd")


@pytest.mark.release
def test_a_single_member_moves_and_returns(lab):
    layout = Debian(lab, 1)
    with layout.application():
        layout.run(f"{layout.adopt} --in-place --ssh-user ubuntu")
        layout.reboot()
        layout.serves("kelson")
        layout.run(LEAVE)
        layout.reboot()
        layout.serves("etcd")


@pytest.mark.release
def test_a_cluster_that_the_script_has_moved_can_leave(lab):
    """One member keeps etcd's user, and the workstation has no directory."""
    layout = Debian(lab)
    move, go_back = (blocks("migration-by-hand.md")[f"kelson-move {number}"].splitlines() for number in (1, 2))
    for host in layout.members:
        install_by_hand(host, kelson())
        host.install(ROOT / "deploy/systemd/kelson-move", "/usr/local/bin/kelson-move")
        host.run(f"mkdir /etc/kelson; DATA_DIR={layout.data_dir} WAL_DIR=")

    def move_all() -> None:
        for host, flags in zip(layout.members, ("", "", "--in-place"), strict=True):
            host.run(f"{move[0]} {flags}")
        layout.serves("kelson")
        assert [user_of_member(host) for host in layout.members] == ["kelson", "kelson", "etcd"]

    move_all()
    # The script of release 0.8.0 does not write this file, which blocks etcd on a machine that joins later.
    layout.members[0].run("rm /etc/kelson/etcd-unit")
    layout.run(f"kelson cluster pull pulled {layout.members[0].address} --yes; grep -x etcd pulled/m1/etcd-unit")
    with layout.application():
        layout.run(f"kelson cluster leave nowhere {layout.members[0].address} --yes")
        layout.serves("etcd")
    # Only the first machine still has files of that move, and only it moves again. The etcd of the others is the cluster.
    for host in layout.members[1:]:
        host.run(f"rm -rf /var/lib/kelson/member.kelson {layout.data_dir}/member.kelson /etc/kelson/etcd-data-dir /etc/kelson/cluster.id")
    layout.members[0].run(move[0])
    layout.run(f"kelson cluster leave nowhere {layout.members[0].address} --yes")
    layout.serves("etcd")
    move_all()
    layout.await_members()
    # The members' logs are equal only if none has led alone.
    for host in layout.members:
        host.freeze()
    for host in layout.members:
        host.run(f"kill -KILL {host.member_pid()}; systemctl stop kelson")
    for command in go_back:
        for host in layout.members:
            host.run(command)
    layout.serves("etcd")
