"""Checks that no command deploys an outdated or a failed value from a copy of the cluster directory."""

import pytest

from e2e.cluster.steps import APPLY, accepts, suggested_command
from e2e.lab.site import Site, expect, install_by_hand
from e2e.lab.tools import released_kelson

NEW_DISK = "/srv/new-disk"
OLD_COPY = "cp -R . ~/old"


@pytest.mark.ci
def test_an_outdated_copy_lifts_no_restriction_unasked(lab):
    site = Site(lab, 1, 1)
    (m1,) = site.hosts
    restriction = "ETCD_TLS_MIN_VERSION=TLS1.3"
    site.run(f"{APPLY}; {OLD_COPY}; echo {restriction} >> m1/kelson.env; {APPLY}; cd ~; mv prod newer; mv old prod; cd prod")
    site.refuses(APPLY, "--allow-revert, or run 'kelson cluster apply . --set ETCD_TLS_MIN_VERSION='")
    assert restriction in m1.run("cat /etc/kelson/kelson.env")
    site.run(f"{APPLY} --allow-revert; {APPLY}")
    assert restriction not in m1.run("cat /etc/kelson/kelson.env")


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
@pytest.mark.parametrize("command", ["replace . m3", "restore . ~/backup.db"])
def test_a_rescue_from_a_copy_that_missed_an_edit_by_hand_keeps_that_edit(lab, command):
    """A lower quota could stop all writes."""
    site = Site(lab, 3, 3)
    site.run(f"for member in m1 m2 m3; do echo ETCD_QUOTA_BACKEND_BYTES=1GiB >> $member/kelson.env; done; {APPLY}; cp -R . ~/old")
    site.put("first")
    site.run(f"sed -i s/=1GiB/=3GiB/ m?/kelson.env; {APPLY}; kelson snapshot save ~/backup.db; cd ~; mv prod newer; mv old prod; cd prod")
    site.hosts[2].run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    output = site.run(f"kelson cluster {command} --yes")
    expect("does not deploy these differences from the cluster directory: ETCD_QUOTA_BACKEND_BYTES on m1, m2, m3", output)
    assert {report["database"]["quota_bytes"] for report in site.check(*site.hosts)} == {3 << 30}
    site.refuses(APPLY, "this copy may be outdated")
    site.run(f"{APPLY} --allow-revert")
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
@pytest.mark.parametrize(("remedy", "place"), [("pull", NEW_DISK), ("revert", "/var/lib/kelson")])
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
    pull = suggested_command(site.fails(replace, "ETCD_DATA_DIR"), "kelson cluster pull")
    site.run(f"{pull} --yes; {replace}" if remedy == "pull" else f"{replace} --allow-revert")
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
    """A recovery that did not find the data of m3 would choose m1, which lacks the last write."""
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
    site.fails(f"{recover} --allow-revert", "m1, m3 have their data and are a quorum")
    site.run(f"{suggested_command(refusal, 'kelson cluster pull')} --yes")
    site.fails(recover, "m1, m3 have their data and are a quorum")
    site.run(APPLY)
    site.check(*site.hosts)


@pytest.mark.release
@pytest.mark.parametrize("command", ["replace . m3", "restore . ~/backup.db"])
def test_a_rescue_from_a_copy_that_missed_an_edit_for_one_member_keeps_that_edit(lab, command):
    """The other hosts match the old copy, so only the record shows that the copy is outdated."""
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
@pytest.mark.parametrize(("remedy", "place"), [("pull", NEW_DISK), ("revert", "/srv/first")])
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
    site.run(f"kelson cluster pull . --yes; {replace}" if remedy == "pull" else f"{replace} --allow-revert")
    site.check(*site.hosts)
    assert m3.run("ls -d /srv/*/member").split() == [f"{place}/member"]


@pytest.mark.release
def test_a_read_only_checkout_without_the_peers_list_changes_nothing(lab):
    """A pipeline has such a checkout of a directory that release 0.10.0 has written."""
    site = Site(lab, 1, 1)
    site.run(f"{APPLY}; rm m1/peer-ca.crl; sed -i /PEER_CRL/d m1/kelson.env")
    output = site.run(f"unshare --mount sh -c 'mount --bind -o ro $PWD $PWD && cd $PWD && {APPLY}'")
    expect("There is nothing to change", output)


@pytest.mark.long
def test_a_pipeline_that_commits_nothing_takes_over_a_cluster_of_the_last_release(lab):
    released = released_kelson()
    site = Site(lab, 3, 3, flags="", program=released)
    for host in site.hosts:
        install_by_hand(host, released)
    site.run("./start")
    site.put("old")

    def commit(name, quota):
        site.run(f"cp -R . ~/{name}; for member in ~/{name}/m?; do echo ETCD_QUOTA_BACKEND_BYTES={quota} >> $member/kelson.env; done")

    def on_checkout(name):
        return f"rm -rf ~/checkout; cp -R ~/{name} ~/checkout; kelson cluster apply ~/checkout --yes"

    def quotas():
        return {report["database"]["quota_bytes"] for report in site.check(*site.hosts)}

    commit("first", "1GiB")
    commit("second", "3GiB")
    site.run(on_checkout("first"))
    assert "Restart" not in site.run(on_checkout("first"))
    site.run(on_checkout("second"))
    site.fails(on_checkout("first"), "--allow-revert")
    assert quotas() == {3 << 30}
    site.run(f"{on_checkout('first')} --allow-revert")
    assert "Restart" not in site.run(on_checkout("first"))
    assert quotas() == {1 << 30}
