"""Checks that rescues, restarts and deployments of `kelson cluster` neither undo a change nor make an outage worse."""

import re
import shlex
import signal
import subprocess

import pytest

from e2e.lab.hosts import Host
from e2e.lab.members import Member, loopback
from e2e.lab.site import Site, expect
from e2e.lab.tools import ROOT, kelson, require

APPLY = "kelson cluster apply . --yes"
GIT = "git -c user.name=operator -c user.email=operator@example.com"
NEW_DISK = "/srv/new-disk"
# Files are compared by times that have a resolution of one second, and a colleague's change comes later than that.
OLD_COPY = "cp -R . ~/old; find ~/old -exec touch -d '1 minute ago' {} +"
# `openssl ca` is the only subcommand that can set the start of a certificate's validity.
CA_CONFIGURATION = """[ca]
default_ca = own
[own]
database = /tmp/index
new_certs_dir = /tmp
rand_serial = yes
unique_subject = no
copy_extensions = copy
default_md = sha256
policy = policy
[policy]
commonName = supplied
"""


def redate(site: Site, stem: str, ca: str, start: str, end: str) -> None:
    """Signs STEM.crt in the cluster directory again, with a validity such as from '-1 day' to '+1 year'."""
    require("openssl")
    site.workstation.write("/tmp/ca.cnf", CA_CONFIGURATION)
    first, last = (f"$(date -u -d '{when}' +%y%m%d%H%M%SZ)" for when in (start, end))
    site.run(f"""touch /tmp/index; openssl x509 -x509toreq -copy_extensions copy -in {stem}.crt -key {stem}.key -out /tmp/request
        openssl ca -batch -notext -config /tmp/ca.cnf -cert {ca}.crt -keyfile {ca}.key -in /tmp/request -out {stem}.crt \\
          -startdate {first} -enddate {last}""")


def accepts(site: Site, host: Host, client: str) -> bool:
    """Returns whether the member of `host` serves the client whose files were copied to the home directory."""
    read = f"kelson get key --cert ~/{client}.crt --key ~/{client}.key --endpoints https://{host.address}:2379"
    return site.workstation.attempt(f". ./cluster.env; {read}")[0] == 0


def suggested_command(output: str, beginning: str) -> str:
    """Returns the command that a message quotes, and that begins with `beginning`."""
    match = re.search(f"'({re.escape(beginning)}[^']*)'", output)
    assert match, output
    return match[1]


def boot_without_member(host: Host) -> None:
    host.boot()
    host.run("systemctl stop kelson")


def cluster_whose_m3_missed_a_revocation(lab) -> Site:
    site = Site(lab, 3, 3)
    site.run(f"kelson certs client . app; cp app.crt app.key ~; {APPLY}")
    site.put("first")
    site.run("kelson snapshot save ~/backup.db")
    assert accepts(site, site.hosts[2], "app")
    site.hosts[2].power_off()
    site.fails("kelson certs revoke . app; ./push", "m3 is unreachable over SSH")
    boot_without_member(site.hosts[2])
    return site


@pytest.mark.release
@pytest.mark.parametrize("command", ["replace . m3", "restore . ~/backup.db", "recover .", "restart ."])
def test_a_host_that_missed_a_revocation_refuses_the_client(lab, command):
    """For `recover`, that host is the survivor, and no other host has data."""
    site = cluster_whose_m3_missed_a_revocation(lab)
    if command.startswith("recover"):
        for host in site.hosts[:2]:
            host.run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    site.run(f"kelson cluster {command} --yes")
    site.check(*site.hosts)
    assert not any(accepts(site, host, "app") for host in site.hosts)


@pytest.mark.release
def test_a_restart_of_one_member_names_another_that_missed_a_revocation(lab):
    site = cluster_whose_m3_missed_a_revocation(lab)
    site.hosts[2].run("systemctl start kelson")
    site.check(*site.hosts)
    output = site.run("kelson cluster restart . m2 --yes")
    expect("m3 still accepts the revoked client app", output)
    site.run(f"{suggested_command(output, 'kelson cluster apply')} --yes")
    assert not accepts(site, site.hosts[2], "app")
    assert "revoked" not in site.run("kelson cluster restart . m2 --dry-run")


@pytest.mark.release
def test_a_rescue_from_an_old_copy_is_refused_until_a_pull(lab):
    site = Site(lab, 3, 3)
    site.run(f"kelson certs client . app; cp app.crt app.key ~; {APPLY}; cp -R . ~/old")
    site.put("first")
    site.run(f"kelson certs revoke . app; {APPLY} --set ETCD_QUOTA_BACKEND_BYTES=3GiB; cd ~; mv prod lost; mv old prod; cd prod")
    site.hosts[2].run("systemctl stop kelson")
    site.refuses("kelson cluster replace . m3 --yes", "'kelson cluster pull .'")
    site.run("kelson cluster pull . --yes; kelson cluster replace . m3 --yes")
    assert {report["database"]["quota_bytes"] for report in site.check(*site.hosts)} == {3 << 30}
    assert not accepts(site, site.hosts[2], "app")


@pytest.mark.release
def test_hosts_with_expired_certificates_are_brought_back(lab):
    """First `replace` meets such a host, and then `recover` has to force one."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run(f"{APPLY}; cp -R m3 ~/valid")
    site.put("first")
    for stem, ca in ("m3/peer", "peer-ca"), ("m3/server", "client-ca"):
        redate(site, stem, ca, "-1 year", "-1 day")
    expired = {name: (site.directory / "m3" / name).read_text() for name in ("peer.crt", "server.crt")}
    site.run("cp ~/valid/*.crt m3")

    def expire_on_host() -> None:
        m3.run("systemctl stop kelson")
        for name, text in expired.items():
            (m3.root / "etc/kelson" / name).write_text(text)

    expire_on_host()
    m3.run("systemctl start --no-block kelson")
    site.run("kelson cluster replace . m3 --yes")
    site.check(m1, m2, m3)
    expire_on_host()
    for host in m1, m2:
        host.run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    site.run("kelson cluster recover . --yes")
    site.check(m1, m2, m3)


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
def test_a_missing_ca_or_key_file_is_named(lab):
    site = Site(lab, 1, 1)
    site.run(f"{APPLY}; mv root.key ~")
    output = site.fails(APPLY, "root.key does not exist")
    assert "recover" not in output and "invalid peer certificate" not in output
    site.run("mv ~/root.key .; rm client-ca.crt")
    output = site.fails(APPLY, "client-ca.crt does not exist")
    site.run(f"{suggested_command(output, 'kelson cluster pull')} --yes; {APPLY}")


@pytest.mark.release
def test_a_tls_error_suggests_no_recovery(lab):
    site = Site(lab, 1, 1)
    site.run(f"{APPLY}; kelson init ~/other m1=10.0.0.1; cp client-ca.crt ~")
    for mistake in "cp ~/other/client-ca.crt .", "cp ~/client-ca.crt ~/other/root.* .":
        output = site.fails(f"{mistake}; {APPLY}", "the state of the cluster is unknown")
        assert "kelson cluster re" not in output


@pytest.mark.release
def test_git_can_neither_hide_a_revert_nor_undo_a_revocation(lab):
    require("git")
    site = Site(lab, 1, 1)
    (m1,) = site.hosts
    commit = f"git add -A; {GIT} commit -qm change"
    site.run(f"for NAME in one two; do kelson certs client . $NAME; cp $NAME.* ~; done; {APPLY}; git init -qb main; {commit}")
    site.run(f"{APPLY} --set ETCD_LOG_LEVEL=debug; {commit}; {GIT} revert --no-edit HEAD")
    site.run(f"{suggested_command(site.fails(APPLY, 'outdated copy'), 'kelson cluster apply')} --yes; {commit}; git branch other")
    assert "LOG_LEVEL" not in m1.run("cat /etc/kelson/kelson.env")

    site.run(f"kelson certs revoke . one; {commit}; {APPLY}; git checkout -q other; kelson certs revoke . two; {commit}")
    site.run(f"{GIT} merge main || sed -i '/^[<=>]\\{{7\\}}/d' m1/trust.log")
    site.refuses(APPLY, "does not have the revocation of one")
    expect("may accept a revoked client", site.run("kelson cluster restart . --dry-run"))
    site.run(f"{suggested_command(site.fails('./push', 'git merge'), 'kelson certs')}; {APPLY}")
    assert not accepts(site, m1, "one") and not accepts(site, m1, "two")
    site.check(m1)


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
def test_a_certificate_that_is_not_valid_yet_is_not_deployed(lab):
    site = Site(lab, 1, 1)
    site.run(APPLY)
    redate(site, "m1/server", "client-ca", "+2 days", "+1 year")
    for command in APPLY, "./push":
        site.refuses(command, "clock")
    site.run(f"{suggested_command(site.fails(APPLY, 'is not valid before'), 'kelson certs')}; {APPLY}")
    site.check(*site.hosts)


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
def test_a_damaged_certificate_on_a_lost_host_blocks_no_recovery_after_a_pull(lab):
    site = Site(lab, 3, 3)
    site.run(APPLY)
    site.put("first")
    for host in site.hosts[1:]:
        host.lose_disk()
    site.hosts[2].run("truncate -s 0 /etc/kelson/peer.crt")
    expect("damaged on the host of m3", site.run("kelson cluster pull . --yes"))
    site.run("kelson cluster recover . --yes --without m3")
    assert site.run("kelson get /app/first --print-value-only --endpoints https://10.0.0.1:2379").strip() == "value"


@pytest.mark.release
@pytest.mark.parametrize("command", ["replace . m3", "restore . ~/backup.db"])
def test_a_rescue_from_a_copy_that_missed_an_edit_by_hand_keeps_that_edit(lab, command):
    """The log does not record such an edit, so nothing shows that the copy is outdated. A lower quota could stop all writes."""
    site = Site(lab, 3, 3)
    site.run(f"for member in m1 m2 m3; do echo ETCD_QUOTA_BACKEND_BYTES=1GiB >> $member/kelson.env; done; {APPLY}; cp -R . ~/old")
    site.put("first")
    site.run(f"sed -i s/=1GiB/=3GiB/ m?/kelson.env; {APPLY}; kelson snapshot save ~/backup.db; cd ~; mv prod newer; mv old prod; cd prod")
    site.hosts[2].run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    output = site.run(f"kelson cluster {command} --yes")
    expect("does not deploy these differences from the cluster directory: ETCD_QUOTA_BACKEND_BYTES on m1, m2, m3", output)
    assert {report["database"]["quota_bytes"] for report in site.check(*site.hosts)} == {3 << 30}
    # If the lower quota was meant, the command that the output names deploys it.
    site.run(APPLY)
    assert {report["database"]["quota_bytes"] for report in site.check(*site.hosts)} == {1 << 30}


@pytest.mark.release
@pytest.mark.parametrize(("members", "log"), [("m1 m2 m3", "all"), ("m1 m2 m3", "$member"), ("m3", "all")], ids=["shared", "each-its-own", "one-member"])
def test_a_restore_does_not_deploy_an_edit_that_apply_has_rolled_back(lab, members, log):
    """A restore starts all members at once and has no rollback, so the edit would keep the whole cluster down."""
    site = Site(lab, 3, 3)
    site.run(APPLY)
    site.put("first")
    site.run(f"kelson snapshot save ~/backup.db; for member in {members}; do echo ETCD_LOG_OUTPUTS=/missing/{log} >> $member/kelson.env; done")
    site.fails(APPLY, "were rolled back")
    site.run("kelson cluster restore . ~/backup.db --yes")
    site.check(*site.hosts)


@pytest.mark.release
@pytest.mark.parametrize(("remedy", "place"), [("pull", NEW_DISK), ("push", "/var/lib/kelson")])
def test_a_copy_from_before_a_move_of_the_data_does_not_move_it_back_unasked(lab, remedy, place):
    site = Site(lab, 3, 3)
    m3 = site.hosts[2]
    site.run(f"{APPLY}; cp -R . ~/old")
    site.put("first")
    m3.run(f"systemctl stop kelson; cp -a /var/lib/kelson {NEW_DISK}; rm -r /var/lib/kelson/member")
    site.run(f"sed -i 's|^ETCD_DATA_DIR=.*|ETCD_DATA_DIR={NEW_DISK}|' m3/kelson.env; {APPLY}; cd ~; mv prod newer; mv old prod; cd prod")
    m3.run(f"systemctl stop kelson; rm -r {NEW_DISK}/member")
    replace = "kelson cluster replace . m3 --yes"
    site.refuses(replace, "this copy may be outdated")
    command = suggested_command(site.fails(replace, NEW_DISK), f"kelson cluster {remedy}")
    site.run(f"{command}{' --yes' if remedy == 'pull' else ''}; {replace}")
    site.check(*site.hosts)
    m3.run(f"test -e {place}/member/identity")


@pytest.mark.release
def test_a_replacement_gets_an_edit_for_it_alone_but_no_outdated_value_of_its_own(lab):
    site = Site(lab, 3, 3)
    site.run(f"for n in 1 2 3; do echo ETCD_LISTEN_METRICS_URLS=http://10.0.0.$n:9101 >> m$n/kelson.env; done; {APPLY}; cp -R . ~/old")
    site.run(f"sed -i s/:9101/:9102/ m?/kelson.env; {APPLY}; cd ~; mv prod newer; mv old prod; cd prod")
    m3 = site.hosts[2]
    m3.run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    site.run("echo ETCD_LOG_LEVEL=warn >> m3/kelson.env; kelson cluster replace . m3 --yes")
    settings = m3.run("cat /etc/kelson/kelson.env")
    assert "10.0.0.3:9102" in settings and "ETCD_LOG_LEVEL=warn" in settings, settings


@pytest.mark.release
def test_a_recovery_from_a_copy_from_before_a_move_gives_no_advice_that_hides_the_newest_data(lab):
    """After a `push`, the recovery would not find the data of m3, and would choose m1, which lacks the last write."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run(f"{APPLY}; {OLD_COPY}")
    m3.run(f"systemctl stop kelson; cp -a /var/lib/kelson {NEW_DISK}; rm -r /var/lib/kelson/member")
    site.run(f"sed -i 's|^ETCD_DATA_DIR=.*|ETCD_DATA_DIR={NEW_DISK}|' m3/kelson.env; {APPLY}; cd ~; mv prod newer; mv old prod; cd prod")
    m1.run("systemctl stop kelson")
    site.put("last")
    for host in (m2, m3):
        host.run("systemctl stop kelson")
    recover = "kelson cluster recover . --without m2 --yes"
    refusal = site.fails(recover, "this copy may be outdated")
    assert "cluster push" not in refusal
    site.run(suggested_command(refusal, "touch"))
    site.fails(recover, "m1, m3 have their data and are a quorum")
    site.run(f"{suggested_command(refusal, 'kelson cluster pull')} --yes")
    site.fails(recover, "m1, m3 have their data and are a quorum")
    site.run(APPLY)
    site.check(*site.hosts)


@pytest.mark.release
@pytest.mark.parametrize("command", ["replace . m3", "restore . ~/backup.db"])
def test_a_rescue_from_a_copy_that_missed_an_edit_for_one_member_keeps_that_edit(lab, command):
    """The other hosts match the old copy, so only the times of the files show that the copy is outdated."""
    site = Site(lab, 3, 3)
    m3 = site.hosts[2]
    site.run(f"for member in m1 m2 m3; do echo old > $member/extra; done; {APPLY}; {OLD_COPY}")
    site.put("first")
    site.run(f"echo ETCD_QUOTA_BACKEND_BYTES=3GiB >> m3/kelson.env; echo new > m3/extra; {APPLY}; kelson snapshot save ~/backup.db")
    m3.run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    site.run(f"cd ~; mv prod newer; mv old prod; cd prod; kelson cluster {command} --yes")
    assert site.check(*site.hosts)[2]["database"]["quota_bytes"] == 3 << 30
    assert m3.run("cat /etc/kelson/extra").strip() == "new"


@pytest.mark.release
@pytest.mark.parametrize(("remedy", "place"), [("kelson cluster pull", NEW_DISK), ("touch", "/srv/first")], ids=["pull", "touch"])
def test_a_copy_from_before_a_second_move_of_the_data_does_not_move_it_back_unasked(lab, remedy, place):
    site = Site(lab, 3, 3)
    m3 = site.hosts[2]
    site.run(f"sed -i 's|^ETCD_DATA_DIR=.*|ETCD_DATA_DIR=/srv/first|' m?/kelson.env; {APPLY}; {OLD_COPY}")
    site.put("first")
    m3.run(f"systemctl stop kelson; mv /srv/first {NEW_DISK}")
    site.run(f"sed -i 's|=/srv/first|={NEW_DISK}|' m3/kelson.env; {APPLY}; cd ~; mv prod newer; mv old prod; cd prod")
    m3.run(f"systemctl stop kelson; rm -r {NEW_DISK}/member")
    replace = "kelson cluster replace . m3 --yes"
    site.refuses(replace, "this copy may be outdated")
    command = suggested_command(site.fails(replace, NEW_DISK), remedy)
    site.run(f"{command}{'' if remedy == 'touch' else ' --yes'}; {replace}")
    site.check(*site.hosts)
    assert m3.run("ls -d /srv/*/member").split() == [f"{place}/member"]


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
