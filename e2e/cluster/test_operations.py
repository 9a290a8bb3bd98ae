"""Runs `kelson cluster` over SSH on hosts with the real systemd, with faults and while a Go client writes.

test_incidents.py has the scenarios that start from an outdated cluster directory or from none. e2e/docs runs the manual's command blocks.
"""

import re
from contextlib import ExitStack

import pytest

from e2e.lab.hosts import require_on_hosts
from e2e.lab.site import Site, expect, install_by_hand
from e2e.lab.tools import ROOT, kelson, released_kelson
from e2e.lab.waiting import eventually


@pytest.mark.long
def test_the_scripts_spare_the_keys_and_the_quorum(lab):
    site = Site(lab, 3, 3, flags="")
    for host in site.hosts:
        install_by_hand(host, kelson())
    site.run("./start")
    site.put("before")
    old_key = site.run("cat data.keys")
    # The new key reaches the hosts without a restart, so their data still needs the old one.
    site.run("""for COPY in */data.keys; do { head -c 32 /dev/zero | base64; cat data.keys; } > "$COPY"; done; ./push
        sed -i 2d */data.keys; ./push""")
    for host in site.hosts:
        expect(old_key, host.run("cat /etc/kelson/data.keys"))
    site.hosts[2].freeze()
    pids = site.pids()
    site.fails("./push --restart m1 m2", "restart")
    assert site.pids() == pids
    site.run("./push --restart")
    site.check(*site.hosts)


@pytest.mark.ci
def test_settings_change_without_a_failed_request(lab):
    site = Site(lab, 3, 3, "--ssh-user ubuntu --tls-san kelson.example.com")
    m1, m2, m3 = site.hosts
    site.refuses("kelson cluster apply .", "Pass --yes")
    output = site.run("kelson cluster apply . --yes")
    expect("Checked m1, m2, m3.", output)
    build = site.run("kelson version | grep -o '[a-z]* build'").strip()
    expect(build, output.lower())
    expect(build, site.run("kelson status"))
    expect(f", {build}", site.run("kelson cluster apply ."))
    site.run(f"echo {m2.address} kelson.example.com >> /etc/hosts; kelson get key --endpoints https://kelson.example.com:2379")
    site.put("first")
    site.refuses("kelson cluster apply . --yes --set ETCD_QUOTA_BACKEND_BYTE=1", "did you mean ETCD_QUOTA_BACKEND_BYTES")
    site.refuses("kelson cluster apply . --yes --set ETCD_ENABLE_STATUS_PAGE=false", "needs the members' status reports")
    with site.writing(m1, m2, m3):
        change = "kelson cluster apply . --yes --set ETCD_QUOTA_BACKEND_BYTES=3GiB --set 'AWS_SECRET_ACCESS_KEY=$(halt) hidden\"'"
        site.interrupt(change, "==> Restart")
        output = site.run(change)
        assert "(unset) -> 3GiB" in output and "halt" not in output
    assert {report["database"]["quota_bytes"] for report in site.check(m1, m2, m3)} == {3 << 30}
    site.refuses("kelson cluster apply . --yes --set ETCD_CERT_FILE=/etc/kelson/missing.crt", "missing.crt")
    # Only the member can tell that this file is no certificate.
    output = site.fails("kelson cluster apply . --yes --set ETCD_CERT_FILE=/etc/hosts", "settings and the binary were rolled back")
    assert "/etc/hosts" in output.splitlines()[-1] and output.count("==> Restart") == 1
    assert not site.run("grep -r -F /etc/hosts . || true")
    pids = site.pids()
    site.run("kelson certs renew .; kelson cluster apply . --yes")
    expect("nothing to change", site.run("kelson cluster apply ."))
    assert site.pids() == pids and m3.run("cat /etc/kelson/server.crt") == site.run("cat m3/server.crt")
    site.run("kelson init ../other m1=10.0.0.1")
    site.refuses("kelson cluster apply ../other --yes", "another cluster")
    site.check(m1, m2, m3)


@pytest.mark.release
def test_members_and_keys_change_without_a_failed_request(lab):
    site = Site(lab, 4, 3)
    m1, m2, m3, m4 = site.hosts
    site.run("kelson cluster apply . --yes")
    site.put("first")
    with site.writing(m1, m2, m3):
        site.interrupt("kelson cluster add . m4=10.0.0.4 --yes", "==> Start m4")
        site.run("kelson cluster add . m4=10.0.0.4 --yes")
        site.run("kelson cluster remove . m1 --yes")
        site.interrupt("kelson cluster rotate-key . --yes", "==> Restart")
        expect("adds no key", site.run("kelson cluster rotate-key . --yes"))
    assert not m1.member_pid() and (m1.root / "var/lib/kelson/member.old.1/identity").exists()
    assert not site.run("grep -F 10.0.0.1 cluster.env */kelson.env || true")
    reports = site.check(m2, m3, m4)
    assert len(site.run("cat data.keys").split()) == 2 and not any(report["database"]["is_converting"] for report in reports)
    m3.reinstall()
    site.run("kelson cluster replace . m3 --yes")
    expect("nothing to change", site.run("kelson cluster replace . m3 --yes"))
    site.check(m2, m3, m4)


def open_watch(site: Site, files: str) -> None:
    """Starts a watch of /app/ with the certificate and the key FILES.crt and FILES.key. It prints to FILES.events."""
    site.run(f"kelson watch /app/ --prefix --rev 1 --cert {files}.crt --key {files}.key > {files}.events 2>&1 &")
    eventually("an event", lambda: "/app/first" in site.run(f"cat {files}.events"))


@pytest.mark.long
def test_a_revoked_client_loses_its_watch(lab):
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes; for NAME in one two spared; do kelson certs client . $NAME; cp $NAME.* ~; done")
    site.run("kelson certs renew .; kelson cluster apply . --yes")
    site.put("first")
    pids = site.pids()
    for name in ("one", "two"):
        open_watch(site, f"~/{name}")
        site.run(f"cp -R . ~/before-{name}")
        with site.writing(*site.hosts):
            site.run(f"kelson certs revoke . {name}; kelson cluster apply . --yes")
        for host in site.hosts:
            assert host.member_pid() in pids, "a revocation needs no restart"
        eventually("the closed connection", lambda name=name: any(f'"common-name":"{name}"' in host.journal("kelson") for host in site.hosts))
        site.put(f"after-{name}")
        expect(f"after-{name}", site.run("kelson get /app/ --prefix --cert ~/spared.crt --key ~/spared.key"))
        for files in (f"~/{name}", f".revoked/{name}.1/{name}"):
            assert site.workstation.attempt(f"kelson get /app/first --cert {files}.crt --key {files}.key")[0]
        assert f"after-{name}" not in site.run(f"cat ~/{name}.events")
        site.refuses(f"kelson cluster apply ~/before-{name} --yes", "outdated copy")
    site.run("cp root.* ~; kelson certs revoke . root; kelson cluster apply . --yes")
    assert site.workstation.attempt("kelson get /app/first --cert ~/root.crt --key ~/root.key")[0]
    site.check(*site.hosts)


@pytest.mark.release
def test_the_cas_are_replaced_without_a_failed_request(lab):
    """The command is killed in each of its steps."""
    require_on_hosts("curl")
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    rotate = "kelson cluster rotate-ca . --yes"
    site.run("kelson certs client . app; kelson cluster apply . --yes; cp -R . ~/old")
    site.put("first")
    open_watch(site, "~/old/app")
    site.refuses("kelson cluster rotate-ca .", "Pass --yes")
    with ExitStack() as old_application:
        old_application.enter_context(site.writing(m1, m2, m3, files="old"))
        site.interrupt(rotate, "==> Deploy to m2")
        site.refuses("kelson certs renew .", "being replaced")
        site.interrupt(rotate, "==> Deploy to m1: peer.crt")
        expect("Step 2 of 4", site.run("kelson certs list ."))
        expect("app.crt  app.key  client-ca.crt", site.run(rotate))
        output = site.fails(rotate, 'client "app" at 10.0.0.100 uses the old CA')
        expect('client "root"', output)
    with site.writing(m1, m2, m3):
        assert 'client "root"' not in site.fails(rotate, "add --force")
        site.interrupt(f"{rotate} --force", "==> Deploy to m2: server.crt")
        site.interrupt(rotate, "==> Restart")
        expect("The CAs are replaced", site.run(rotate))
    site.put("afterwards")
    site.check(m1, m2, m3)
    assert "afterwards" not in site.run("cat ~/old/app.events")
    expect("afterwards", site.run("kelson get /app/afterwards --cert app.crt --key app.key"))
    # A member checks the source address of a peer, so the probes come from another member's host.
    site.run(f"cd ~; tar c prod old | ssh {m1.address} tar x; cd prod")
    for place, is_accepted in (("prod", True), ("old", False)):
        for host in (m2, m3):
            for port, ca, own in ((2379, "client-ca", "root"), (2380, "peer-ca", "m1/peer")):
                probe = f"curl -sS --cacert prod/{ca}.crt --cert {place}/{own}.crt --key {place}/{own}.key"
                status, output = m1.attempt(f"{probe} https://{host.address}:{port}/version")
                assert (status == 0) == is_accepted, (place, port, output)
    expect("nothing to change", site.run("kelson cluster apply ."))
    for command in ("apply", "rotate-ca"):
        site.refuses(f"kelson cluster {command} ~/old --yes", "outdated copy")


@pytest.mark.long
def test_expired_cas_are_replaced(lab):
    """The first cluster's CAs expire during the pause of a rotation, and those of its next rotation before that begins."""
    require_on_hosts("openssl")
    site = Site(lab, 3, 3)
    rotate = "kelson cluster rotate-ca . --yes"
    site.run(f"kelson cluster apply . --yes; {rotate}")
    site.put("first")
    for ca_files, cause in ((".rotations/1/former/", "A certificate of the members has expired"), ("", "A CA has expired")):
        # The CA gets a certificate for the same key that has run out, wherever a bundle has it.
        site.run(f"""STEM={ca_files}client-ca
            openssl x509 -in $STEM.crt -out ~/valid.crt; openssl x509 -in ~/valid.crt -key $STEM.key -days 0 -out ~/expired.crt""")
        valid, expired = ((site.workstation.home / name).read_text() for name in ("valid.crt", "expired.crt"))
        for bundle in site.directory.rglob("client-ca.crt"):
            bundle.write_text(bundle.read_text().replace(valid, expired))
        site.run("./push; sleep 1")
        site.fails("kelson get key --command-timeout 5s", "expired")
        site.refuses(rotate, cause)
        expect("The CAs are replaced", site.run(f"{rotate} --force"))
        site.check(*site.hosts)


@pytest.mark.long
def test_a_rotation_waits_for_a_machine_that_is_down(lab):
    site = Site(lab, 4, 3)
    m1, m2, m3, m4 = site.hosts
    rotate = "kelson cluster rotate-ca . --yes"
    site.run("kelson cluster apply . --yes")
    site.put("first")
    m3.power_off()
    site.refuses(rotate, "needs every member")
    m3.boot()
    site.run("kelson cluster apply . --yes")
    for line, step in (("Deploy to m1", "Step 1"), ("Deploy to m1: peer.crt", "Step 2"), ("", "After step 2"), ("Deploy to m1: server", "Step 3")):
        if line:
            site.interrupt(rotate, f"==> {line}")
        else:
            site.run(rotate)
        m3.power_off()
        site.fails(f"{rotate} --force", "m3 is unreachable over SSH")
        expect(step, site.run("kelson certs list ."))
        if line:
            m3.boot()
        else:
            site.run("kelson cluster replace . m3=10.0.0.4 --yes")
            m3 = m4
    expect("The CAs are replaced", site.run(rotate))
    site.check(m1, m2, m3)


@pytest.mark.ci
def test_a_lost_quorum_and_a_restore(lab):
    """The members have a separate WAL directory."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run("kelson cluster apply . --yes --set ETCD_WAL_DIR=/srv/wal")
    site.put("saved")
    site.run("kelson snapshot save ~/backup.db")
    saved = dict(site.written)
    site.put("later")
    site.refuses("kelson cluster recover . --yes", "has a quorum")
    expect("the members are at revision 3", site.run("kelson cluster restore . ~/backup.db --dry-run"))
    # A restore that has only stopped members is given up by starting them.
    site.interrupt("kelson cluster restore . ~/backup.db --yes", "==> Stop and disable the service of m1")
    site.run("kelson cluster apply . --yes")
    site.check(m1, m2, m3)
    m1.lose_disk()
    m2.power_off()
    site.refuses("kelson cluster restore . ~/backup.db --yes", "--without m2")
    site.interrupt("kelson cluster recover . --yes --without m2", "==> Stop the service of m1")
    site.run("kelson cluster recover . --yes --without m2")
    revision = site.check(m1, m3)[0]["revision"]
    m2.boot()
    site.interrupt("kelson cluster restore . ~/backup.db --yes", "==> Restore the snapshot on m2")
    site.fails("kelson cluster apply . --yes", "is unfinished")
    expect("that was interrupted", site.run("kelson cluster restore . ~/backup.db --yes"))
    site.written = saved
    assert site.check(m1, m2, m3)[0]["revision"] > revision
    assert (m3.root / "var/lib/kelson/member.replaced").exists() and not (site.directory / "unfinished.json").exists()


@pytest.mark.long
def test_a_restore_is_given_up_after_it_has_reached_most_machines(lab):
    """The second procedure of docs/by-hand.md#abandon-a-recovery."""
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes; kelson snapshot save ~/wrong.db")
    site.put("wanted")
    site.interrupt("kelson cluster restore . ~/wrong.db --yes", "==> Restore the snapshot on m3")
    site.fails("kelson cluster apply . --yes", "is unfinished")
    positions = {}
    for host in site.hosts:
        export = f"~/{host.name}.db"
        output = host.run(f"""cd /var/lib/kelson; [ ! -e member.replaced ] || cd member.replaced
            kelson snapshot export {export} --data-dir $PWD --encryption-key-file /etc/kelson/data.keys 2>&1""")
        print(output)
        site.run(f"scp {host.address}:{host.name}.db ~")
        positions[export] = [int(re.search(rf"{name}\D+(\d+)", output)[1]) for name in ("term", "index")]
    site.run(f"kelson cluster restore . {max(positions, key=positions.get)} --yes")
    site.check(*site.hosts)


@pytest.mark.long
def test_a_restore_on_new_machines(lab):
    """The steps of "Restore on new hosts" in docs/recovery/restore.md."""
    site = Site(lab, 4, 2)
    old, new = site.hosts[:2], site.hosts[2:]
    site.run("kelson cluster apply . --yes")
    site.put("saved")
    site.run("kelson snapshot save ~/backup.db")
    for host in old:
        host.power_off()
    site.fails("kelson cluster apply . --yes", "the state of the cluster is unknown")
    restore = "kelson cluster restore . ~/backup.db --yes --without m1,m2"
    site.refuses(restore, "#restore-on-new-hosts")
    for host in new:
        site.run(f"kelson certs member . {host.name}={host.address}")
    site.run(restore)
    # The first removal still reports the other host as missing.
    site.fails("kelson cluster remove . m1 --yes", "m2 is unreachable over SSH")
    site.run("kelson cluster remove . m2 --yes")
    site.put("later")
    site.check(*new)
    expect("nothing to change", site.run("kelson cluster apply . --yes"))


@pytest.mark.release
def test_one_member_behind_a_jump_host(lab):
    site = Site(lab, 2, 1)
    member, jump = site.hosts
    jump.run("ip address add 192.168.0.1/24 dev eth0")
    site.run("""ip address flush dev eth0; ip address add 192.168.0.100/24 dev eth0
        printf 'Host 10.0.0.*\\n  ProxyJump ubuntu@192.168.0.1\\n' > /etc/ssh/local.conf""")
    site.fails("kelson get key --command-timeout 5s", "unreachable")
    expect("Checked m1.", site.run("kelson cluster apply . --yes"))
    pid = member.member_pid()
    expect("will pause", site.run("kelson cluster apply . --yes --set ETCD_LOG_LEVEL=warn"))
    assert member.member_pid() not in (0, pid)
    tunnel, export = re.findall(r"`((?:ssh -fN|export ETCDCTL_ENDPOINTS).*?)`", (ROOT / "docs/production.md").read_text())
    expect("Faults: 0", site.run(f"{tunnel} > /dev/null 2>&1; {export}; kelson put key value && kelson doctor"))


@pytest.mark.long
def test_an_upgrade_from_the_last_release(lab):
    released = released_kelson()
    site = Site(lab, 3, 3, flags="", program=released)
    for host in site.hosts:
        install_by_hand(host, released)
    site.run("./start")
    site.put("old")
    assert "Restart" not in site.run("kelson cluster apply . --yes")
    expect("kelson cluster", site.run("cat push"))
    site.fails("kelson cluster upgrade . --yes --binary /bin/true", "is not a build of Kelson")
    with site.writing(*site.hosts):
        site.interrupt("kelson cluster upgrade . --yes", "==> Restart")
        expect("That is an upgrade", site.run("kelson cluster upgrade . --yes"))
    version = site.run("kelson version | sed -n 's/^Kelson Version: //p'").strip()
    assert {report["version"] for report in site.check(*site.hosts)} == {version}
    expect("nothing to change", site.run("kelson cluster upgrade . --yes"))


@pytest.mark.long
def test_five_members_with_a_witness_and_a_replica(lab):
    site = Site(lab, 6, 4)
    m1, m2, m3, m4, m5, m6 = site.hosts
    site.run("kelson cluster apply . --yes")
    site.run("kelson cluster add . m5=10.0.0.5 --witness --yes; kelson cluster add . m6=10.0.0.6 --replica --yes")
    site.put("first")
    m4.power_off()
    site.fails("kelson cluster apply . --yes --set ETCD_QUOTA_BACKEND_BYTES=3GiB", "m4 is unreachable over SSH")
    m4.boot()
    site.run("kelson cluster apply . --yes; kelson snapshot save ~/backup.db; kelson cluster restore . ~/backup.db --yes")
    assert {report["database"]["quota_bytes"] for report in site.check(*site.hosts)} == {3 << 30}
    for host in (m1, m2, m3, m4, m6):
        host.lose_disk()
    expect("Force a new cluster from m5", site.run("kelson cluster recover . --yes"))
    members = {member["name"]: member for member in site.check(*site.hosts)[0]["members"]}
    assert members[m5.name]["is_witness"] and members[m6.name]["role"] == "replica", members


@pytest.mark.long
def test_two_runs_at_once(lab):
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes; cp -R . ../copy")
    site.run(": > ~/log; ./push --restart > ~/log 2>&1 & until grep -q '==> Restart' ~/log; do sleep 0.1; done; kill -STOP $!")
    site.fails("../copy/push --restart", "another 'kelson cluster' command is changing this host")
    site.run("kill -KILL $!; wait $! || true")
    eventually("the locks", lambda: site.workstation.attempt("../copy/push --restart")[0] == 0)
    site.check(*site.hosts)
