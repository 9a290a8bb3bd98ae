"""Checks that a revoked client or a removed host loses its access, and that no command gives that access back."""

import pytest

from e2e.cluster.steps import APPLY, accepts, suggested_command
from e2e.lab.hosts import Host, require_on_hosts
from e2e.lab.site import Site, expect, install_by_hand
from e2e.lab.tools import released_kelson, require

GIT = "git -c user.name=operator -c user.email=operator@example.com"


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
def test_git_can_neither_hide_a_revert_nor_undo_a_revocation(lab):
    require("git")
    site = Site(lab, 1, 1)
    (m1,) = site.hosts
    commit = f"git add -A; {GIT} commit -qm change"
    site.run(f"for NAME in one two; do kelson certs client . $NAME; cp $NAME.* ~; done; {APPLY}; git init -qb main; {commit}")
    site.run(f"{APPLY} --set ETCD_LOG_LEVEL=debug; {commit}; {GIT} revert --no-edit HEAD")
    site.run(f"{suggested_command(site.fails(APPLY, 'may be outdated'), 'kelson cluster apply')} --yes; {commit}; git branch other")
    assert "LOG_LEVEL" not in m1.run("cat /etc/kelson/kelson.env")

    site.run(f"kelson certs revoke . one; {commit}; {APPLY}; git checkout -q other; kelson certs revoke . two; {commit}")
    site.run(f"{GIT} merge main || sed -i '/^[<=>]\\{{7\\}}/d' m1/trust.log")
    site.refuses(APPLY, "does not have the revocation of one")
    expect("may accept a revoked client", site.run("kelson cluster restart . --dry-run"))
    site.run(f"{suggested_command(site.fails('./push', 'git merge'), 'kelson certs')}; {APPLY}")
    assert not accepts(site, m1, "one") and not accepts(site, m1, "two")
    site.check(m1)


def is_accepted_as_peer(site: Site, host: Host) -> bool:
    """Returns whether the first member answers `host` on its peer port."""
    files = "--cacert /etc/kelson/peer-ca.crt --cert /etc/kelson/peer.crt --key /etc/kelson/peer.key"
    return host.attempt(f"curl -s -m 20 {files} https://{site.hosts[0].address}:2380")[0] == 0


@pytest.mark.release
def test_a_removed_host_loses_its_access_without_a_restart_and_can_return(lab):
    require_on_hosts("curl")
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run(f"{APPLY}; cp -R . ~/old")
    site.put("first")
    m3.run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    site.run("kelson cluster replace . m3 --yes")
    assert is_accepted_as_peer(site, m3)
    pids = site.pids()[:2]
    m3.power_off()
    expect("Revoke the former peer certificate of m3", site.run("kelson cluster remove . m3 --yes"))
    assert site.pids() == pids
    m3.boot()
    assert not is_accepted_as_peer(site, m3) and is_accepted_as_peer(site, m2)
    # Two members that did not learn of their removal could form a second cluster.
    m3.run("timeout 60 sh -c 'until [ -e /var/lib/kelson/member/removed ]; do sleep 0.2; done'")
    site.run("kelson cluster add . m3=10.0.0.3 --yes")
    site.check(m1, m2, m3)
    assert is_accepted_as_peer(site, m3)
    site.refuses(f"cd ~/old; {APPLY}", "the peer key that was revoked")
    site.run(f"(cd ~/old; kelson cluster pull . --yes; {APPLY})")
    assert is_accepted_as_peer(site, m3)


@pytest.mark.release
def test_a_client_gets_a_new_key_without_an_outage(lab):
    site = Site(lab, 1, 1)
    (m1,) = site.hosts
    keep = "cp app.crt ~/{0}.crt; cp app.key ~/{0}.key"
    site.run(f"kelson certs client . app; {keep.format('first')}; kelson certs renew .; {keep.format('renewed')}; {APPLY}")
    site.fails("kelson certs revoke . app --older", "no record of an older key")
    site.run("cp -R . ~/colleague")
    site.run(f"kelson certs client . app --new-key; {keep.format('second')}; kelson certs renew .; {APPLY}")
    clients = "first", "renewed", "second"
    assert all(accepts(site, m1, client) for client in clients)
    site.run(f"(cd ~/colleague; kelson cluster pull . --yes; kelson certs renew .; {keep.format('late')}; {APPLY})")
    site.run(f"kelson certs revoke . app --older; kelson cluster pull . --yes; {APPLY}")
    assert [accepts(site, m1, client) for client in (*clients, "late")] == [False, False, True, False]


@pytest.mark.release
def test_a_restore_brings_back_no_deleted_user_unasked(lab):
    site = Site(lab, 1, 1)
    site.run(f"{APPLY}; kelson snapshot save ~/open.db")
    site.run("kelson user add root --no-password; kelson user grant-role root root; kelson user add app --no-password; kelson auth enable")
    site.run("kelson snapshot save ~/backup.db; kelson user add later --no-password; kelson cluster restore . ~/backup.db --dry-run")
    site.refuses("kelson cluster restore . ~/open.db --yes", "auth is TURNED OFF")
    site.run("kelson user delete app")
    site.refuses("kelson cluster restore . ~/backup.db --yes", "the deleted user app returns")
    site.run("kelson cluster restore . ~/backup.db --yes --allow-weaker-auth; kelson user get app")


def check_that_a_restore_keeps_the_newest_password(site: Site) -> None:
    """m1 misses the last change of the password, and the data of m2 is unreadable."""
    m1, m2, _ = site.hosts
    site.run(f"""{APPLY}; kelson certs client . guest; kelson user add root --no-password; kelson user grant-role root root
        kelson user add app:leaked; kelson user grant-role app root; kelson auth enable; kelson snapshot save ~/backup.db
        echo second | kelson user passwd app --interactive=false --endpoints https://{m1.address}:2379""")
    m1.run("systemctl stop kelson")
    site.run(f"echo present | kelson user passwd app --interactive=false --endpoints https://{site.hosts[2].address}:2379")
    m2.run("systemctl stop kelson; echo corrupt > /var/lib/kelson/member/snap/db")
    output = site.run("kelson cluster restore . ~/backup.db --yes; test ! -e unfinished.db")
    expect("cannot read the present passwords on m2", output)
    expect("keep their present passwords", output)
    for host in site.hosts:
        get = f"kelson get key --endpoints https://{host.address}:2379 --cert guest.crt --key guest.key --user app"
        site.run(f"{get}:present")
        site.fails(f"{get}:leaked", "authentication failed")


@pytest.mark.release
def test_a_restore_keeps_the_newest_password(lab):
    check_that_a_restore_keeps_the_newest_password(Site(lab, 3, 3))


@pytest.mark.long
def test_a_restore_keeps_the_newest_password_on_hosts_of_the_last_release(lab):
    site = Site(lab, 3, 3, flags="")
    for host in site.hosts:
        install_by_hand(host, released_kelson())
    check_that_a_restore_keeps_the_newest_password(site)


@pytest.mark.release
def test_a_rotation_does_not_trust_the_client_list_of_a_restarted_member(lab):
    site = Site(lab, 1, 1)
    (m1,) = site.hosts
    rotate = "kelson cluster rotate-ca . --yes"
    site.run(f"kelson certs client . app; cp app.crt app.key ~; {APPLY}; {rotate}")
    assert accepts(site, m1, "app")
    site.fails(rotate, "uses the old CA")
    site.fails(f"kelson cluster restart . --yes; {rotate}", '"app" may use the old CA')
    site.run("cp app.crt app.key ~")
    assert accepts(site, m1, "app")
    site.run(rotate)
