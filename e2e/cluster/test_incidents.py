"""Runs `kelson cluster` during an incident, often with an outdated copy of the cluster directory or with none."""

import re
from pathlib import Path

import pytest

from e2e.lab.hosts import Host, Lab, require_on_hosts
from e2e.lab.site import Site, expect, install_by_hand
from e2e.lab.tools import ROOT, kelson, released_kelson
from e2e.lab.waiting import eventually


def boot_ids(site: Site) -> set[str]:
    return {host.run("cat /proc/sys/kernel/random/boot_id") for host in site.hosts}


def expire(site: Site, stem: str, ca: str) -> None:
    """Gives the certificate STEM.crt in the current directory a date that has passed."""
    require_on_hosts("openssl")
    site.run(f"""openssl x509 -x509toreq -copy_extensions copy -in {stem}.crt -key {stem}.key -out ~/request
        openssl x509 -req -copy_extensions copy -in ~/request -CA {ca}.crt -CAkey {ca}.key -days 0 -out {stem}.crt""")


def is_stopped_for_good(host: Host) -> bool:
    """Returns whether the service is inactive, and systemd has neither scheduled a restart nor queued a start."""
    return host.run("systemctl show --property=ActiveState,Job kelson | sort").split() == ["ActiveState=inactive", "Job="]


@pytest.mark.release
def test_restarts_and_reboots_fail_no_request(lab):
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run("kelson cluster apply . --yes; echo ETCD_LOG_LEVEL=warn >> m1/kelson.env")
    site.put("first")
    pids, former_boots = site.pids(), boot_ids(site)
    with site.writing(m1, m2, m3):
        expect("does not deploy these differences from the cluster directory: ETCD_LOG_LEVEL", site.run("kelson cluster restart . --yes"))
        assert all(old != new for old, new in zip(pids, site.pids(), strict=True)) and boot_ids(site) == former_boots
        site.run("kelson cluster restart . --reboot --yes")
    assert not boot_ids(site) & former_boots
    assert "LOG_LEVEL" not in m1.run("cat /etc/kelson/kelson.env")
    site.check(m1, m2, m3)
    site.run(f"tar c -C ~ prod | ssh {m2.address} tar x")
    before = site.state(), boot_ids(site)
    status, output = m2.attempt("kelson cluster restart prod --reboot --yes")
    assert status and "runs on the host of m2" in output, output
    assert (site.state(), boot_ids(site)) == before
    m3.power_off()
    site.refuses("kelson cluster restart . m1 --yes", "quorum")


@pytest.mark.release
def test_last_years_copy_rescues_the_cluster(lab):
    """The copy has expired certificates. It lacks a setting, a data key, a revocation and the move of a member."""
    site = Site(lab, 5, 3)
    m1, m2, _, m4, m5 = site.hosts
    site.run("kelson certs client . app; kelson cluster apply . --yes; cp -R . ~/old")
    site.run("""kelson certs renew .; kelson certs revoke . app; kelson cluster apply . --yes --set ETCD_QUOTA_BACKEND_BYTES=3GiB
        kelson cluster rotate-key . --yes; kelson cluster replace . m3=10.0.0.4 --yes""")
    site.put("saved")
    site.run("kelson snapshot save ~/backup.db; cd ~; mv prod lost; mv old prod; cd prod")
    for stem, ca in [("root", "client-ca"), *((f"m{number}/peer", "peer-ca") for number in (1, 2, 3))]:
        expire(site, stem, ca)
    site.refuses("kelson cluster apply . --yes", "kelson cluster pull")
    m1.power_off()
    m2.reinstall()
    expect("values of ETCD_QUOTA_BACKEND_BYTES. If", site.run("kelson cluster pull . 10.0.0.4 --yes"))
    site.run("kelson cluster recover . --yes --without m1")
    site.run("kelson cluster replace . m1=10.0.0.5 --yes")
    site.check(m5, m2, m4)
    site.run("kelson put /app/later value; kelson cluster restore . ~/backup.db --yes")
    assert {report["database"]["quota_bytes"] for report in site.check(m5, m2, m4)} == {3 << 30}
    for host in (m5, m2, m4):
        assert host.run("cat /etc/kelson/data.keys") == site.run("cat ~/lost/data.keys")
        site.fails(f"kelson get key --cert app.crt --key app.key --endpoints https://{host.address}:2379", "revoked")


@pytest.mark.long
def test_a_replacement_from_an_old_copy_spares_the_pipeline(lab):
    """The old copy renews its expired certificate by itself, and the pipeline's checkout never learns of that."""
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes; cp -R . ~/checkout")
    expire(site, "m2/peer", "peer-ca")
    site.hosts[1].reinstall()
    site.run("kelson cluster replace . m2 --yes; kelson cluster apply ~/checkout --yes")
    site.check(*site.hosts)


@pytest.mark.long
def test_no_copy_of_the_directory_is_left(lab):
    """The cluster gets new CAs, while an application goes on with the old ones."""
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.workstation.run("cd ~; mkdir application; cp prod/root.* prod/client-ca.crt application; rm -r prod")
    output = site.workstation.run("kelson cluster pull prod 10.0.0.2 --ssh-user ubuntu --yes; cd prod")
    expect("is missing peer-ca.key and client-ca.key", output)
    with site.writing(*site.hosts, files="application"):
        site.run("kelson cluster rotate-ca . --yes")
    expect("The CAs are replaced", site.run("kelson cluster rotate-ca . --yes --force"))
    site.run("kelson certs renew .; kelson cluster apply . --yes")
    site.check(*site.hosts)


@pytest.mark.long
def test_a_cluster_that_was_set_up_by_hand_is_taken_over(lab):
    """It has plain HTTP, a password, a common token, another user, and its data directory in a YAML file."""
    workstation, hosts = lab.create_hosts(3)
    peers = ",".join(f"{host.name}=http://{host.address}:2380" for host in hosts)
    for host in hosts:
        install_by_hand(host, kelson(), user="etcd")
        settings = {"name": host.name, "data-dir": "/srv/etcd", "initial-cluster": peers, "initial-cluster-token": "k8s_etcd"}
        settings |= dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), f"http://{host.address}:2380")
        settings |= dict.fromkeys(("listen-client-urls", "advertise-client-urls"), f"http://{host.address}:2379")
        host.run("install -d /etc/kelson; install -d -o etcd /srv/etcd; echo ETCD_CONFIG_FILE=/etc/kelson/etcd.yaml > /etc/kelson/kelson.env")
        (host.root / "etc/kelson/etcd.yaml").write_text("".join(f"{name}: {value}\n" for name, value in settings.items()))
        # The unit's sandbox makes every directory outside /var/lib/kelson read-only.
        host.write("/etc/systemd/system/kelson.service.d/data.conf", "[Service]\nReadWritePaths=/srv/etcd\n")
        host.run("systemctl enable kelson; systemctl start --no-block kelson")
    workstation.run("""export ETCDCTL_COMMAND_TIMEOUT=1m ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_ENDPOINTS=http://10.0.0.1:2379
        kelson put key value; kelson user add root:hidden; kelson user grant-role root root; kelson auth enable
        export ETCDCTL_USER=root:hidden""")
    pids = [host.member_pid() for host in hosts]
    print(workstation.run("kelson cluster pull prod 10.0.0.1 --yes; cd prod; . ./cluster.env; kelson cluster apply . --yes"))
    assert [host.member_pid() for host in hosts] == pids
    hosts[2].run("systemctl stop kelson")
    print(workstation.run("kelson cluster replace . m3 --yes; kelson snapshot save ~/backup.db; kelson cluster restore . ~/backup.db --yes"))
    for host in hosts[1:]:
        host.run("systemctl stop kelson; rm -r /srv/etcd/member")
    print(workstation.run("kelson cluster recover . --yes"))
    for host in hosts:
        assert workstation.run(f"kelson get key --print-value-only --endpoints http://{host.address}:2379") == "value\n"
        assert host.run("stat -c %U /srv/etcd/member") == "etcd\n"
    assert not workstation.run("grep -r -l hidden . || true")


@pytest.mark.long
def test_a_failure_of_ssh_splits_no_cluster(lab):
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes; kelson snapshot save ~/backup.db")
    site.put("later")
    site.refuses("kelson cluster restore . ~/backup.db --yes --new-revision 1", "revision")
    site.run("printf 'Host 10.0.0.2 10.0.0.3\\n  Port 1\\n' > /etc/ssh/local.conf")
    for command in ("restore . ~/backup.db", "recover ."):
        site.refuses(f"kelson cluster {command} --yes --without m2,m3", "quorum")
    site.check(*site.hosts)


@pytest.mark.long
def test_a_move_needs_the_peer_port(lab):
    site = Site(lab, 4, 3)
    m1, m2, _, m4 = site.hosts
    site.run("kelson cluster apply . --yes")
    site.put("first")
    m1.run("ip rule add to 10.0.0.4 ipproto 6 dport 2380 prohibit")
    site.refuses("kelson cluster replace . m3=10.0.0.4 --yes", "2380")
    m1.run("ip rule delete to 10.0.0.4 ipproto 6 dport 2380 prohibit")
    site.run("kelson cluster replace . m3=10.0.0.4 --yes")
    site.check(m1, m2, m4)


def member_id(site: Site, host: Host) -> str:
    """Returns the id under which m1 lists the member of `host`, or nothing."""
    return site.run(f"kelson member list --endpoints https://10.0.0.1:2379 | sed -n 's/,.* {host.name},.*//p'").strip()


def remove_member(site: Site, host: Host) -> str:
    """Removes the member of `host` behind the back of `kelson cluster`, and returns its id."""
    former_id = member_id(site, host)
    removal = f"kelson member remove {former_id} --endpoints https://10.0.0.1:2379"
    eventually("the removal", lambda: site.workstation.attempt(removal)[0] == 0)
    return former_id


def check_restart_after_signal(host: Host, signal: str) -> None:
    signaled_pid = host.member_pid()
    host.signal_member(signal)
    eventually(f"a restart after SIG{signal}", lambda: host.member_pid() not in (0, signaled_pid))
    eventually("its readiness", lambda: host.attempt("systemctl is-active kelson")[0] == 0)


@pytest.mark.long
def test_a_removed_member_stays_stopped(lab):
    check_that_only_a_removal_stops(lab, kelson())


@pytest.mark.long
def test_a_removed_member_of_the_last_release_stays_stopped(lab):
    check_that_only_a_removal_stops(lab, released_kelson())


def check_that_only_a_removal_stops(lab: Lab, binary: Path) -> None:
    """m2 and m3 run `binary`. The unit of m3 lacks `RestartPreventExitStatus=`, as an operator's own may."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    install_by_hand(m2, binary)
    install_by_hand(m3, binary)
    assert re.search("^RestartPreventExitStatus=0$", (ROOT / "deploy/systemd/kelson.service").read_text(), re.MULTILINE)
    m3.run("sed -i /RestartPreventExitStatus/d /etc/systemd/system/kelson.service; systemctl daemon-reload")
    site.run("kelson cluster apply . --yes")
    site.put("first")
    for host, signal in (m3, "KILL"), (m3, "TERM"), (m2, "TERM"):
        check_restart_after_signal(host, signal)
        site.check(m1, m2, m3)
    remove_member(site, m3)
    eventually("the end of the service", lambda: is_stopped_for_good(m3))
    m3.boot()
    m3.run("timeout 120 systemctl is-system-running --wait")
    assert is_stopped_for_good(m3) and m3.unit_property("ExecMainStartTimestampMonotonic") == "0"
    site.run("kelson cluster replace . m3 --yes")
    site.check(m1, m2, m3)


@pytest.mark.long
def test_a_removed_member_that_adds_itself_returns(lab):
    """m2 runs the last release. m3 returns first after its delay, and then as another instance."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    install_by_hand(m2, released_kelson())
    settings = ("SELF_HEAL=true", "SELF_ADD=true", "SELF_ADD_INSTANCE=first", "SELF_ADD_REJOIN_DELAY=1s")
    site.run("kelson cluster apply . --yes" + "".join(f" --set ETCD_{setting}" for setting in settings))
    site.put("first")

    def await_return(host: Host, former_id: str) -> None:
        is_ready = f". ./cluster.env; kelson endpoint health --endpoints https://{host.address}:2379"
        eventually("a new id", lambda: member_id(site, host) not in ("", former_id))
        eventually("its promotion", lambda: site.workstation.attempt(is_ready)[0] == 0)
        site.check(m1, m2, m3)

    drop_ins = [host.root / "etc/systemd/system/kelson.service.d/removed.conf" for host in site.hosts]
    before = [file.read_text() for file in drop_ins]
    settings = ("SELF_ADD_INSTANCE=", "SELF_ADD_REJOIN_DELAY=0s", "LOG_OUTPUTS=/proc/none/log")
    site.fails("kelson cluster apply . --yes" + "".join(f" --set ETCD_{setting}" for setting in settings), "were rolled back on")
    assert [file.read_text() for file in drop_ins] == before
    for host in m2, m3:
        await_return(host, remove_member(site, host))
    site.run("kelson cluster apply . --yes --set ETCD_SELF_ADD_REJOIN_DELAY=0s")
    former_id = remove_member(site, m3)
    eventually("the end of the service", lambda: is_stopped_for_good(m3))
    m3.run("sed -i /INSTANCE/s/first/second/ /etc/kelson/kelson.env; systemctl start kelson")
    await_return(m3, former_id)


@pytest.mark.long
def test_an_expired_ca_and_a_lost_machine(lab):
    require_on_hosts("openssl")
    site = Site(lab, 4, 3)
    m1, m2, m3, m4 = site.hosts
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.run("""openssl x509 -in client-ca.crt -key client-ca.key -days 0 -out ~/expired.crt
        for BUNDLE in client-ca.crt m?/client-ca.crt; do cat ~/expired.crt > "$BUNDLE"; done
        for N in 1 2 3; do ssh 10.0.0.$N 'cat > /etc/kelson/client-ca.crt' < ~/expired.crt; done
        sleep 1""")
    m3.power_off()
    site.refuses("kelson cluster replace . m3=10.0.0.4 --yes", "replace-the-cas")
    site.fails("kelson cluster rotate-ca . --yes --force", "m3")
    site.run("kelson cluster replace . m3=10.0.0.4 --yes")
    expect("The CAs are replaced", site.run("kelson certs list .; kelson cluster rotate-ca . --yes"))
    site.check(m1, m2, m4)


@pytest.mark.long
def test_an_old_copy_follows_a_moved_member_to_new_addresses(lab):
    """Only the former host of m3 is where the copy expects a member."""
    site = Site(lab, 4, 3)
    m1, m2, _, m4 = site.hosts
    site.run("kelson cluster apply . --yes; cp -R . ~/old; kelson cluster replace . m3=10.0.0.4 --yes")
    site.put("first")
    site.run("cd ~; mv prod lost; mv old prod; cd prod")
    m1.move("10.0.0.11")
    m2.move("10.0.0.12")
    site.refuses("kelson cluster recover . --yes --without m1,m2", "'kelson cluster pull .'")
    recover = "kelson cluster recover . m1=10.0.0.11 m2=10.0.0.12 --yes"
    site.refuses(recover, "'kelson cluster pull . 10.0.0.11 10.0.0.12'")
    site.run(f"kelson cluster pull . 10.0.0.11 10.0.0.12 --yes; {recover}")
    site.check(m1, m2, m4)


@pytest.mark.release
def test_a_recovery_continues_at_the_given_revision(lab):
    site = Site(lab, 2, 2)
    m1, m2 = site.hosts
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.check(m1, m2)
    m2.lose_disk()
    site.refuses("kelson cluster recover . --yes --new-revision 2", "must be above 2")
    site.run("kelson cluster recover . --yes --new-revision 100000")
    assert {report["revision"] for report in site.check(m1, m2)} == {100000}


@pytest.mark.long
def test_all_machines_get_new_addresses(lab):
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes")
    site.put("first")
    for number, host in enumerate(site.hosts, 11):
        host.move(f"10.0.0.{number}")
    recover = "kelson cluster recover . m1=10.0.0.11 m2=10.0.0.12 m3=10.0.0.13 --yes"
    site.interrupt(recover, "==> Start m")
    site.run(recover)
    assert site.check(*site.hosts)[0]["revision"] > 10**12
    site.refuses(recover, "nothing to force")


@pytest.mark.long
def test_a_machine_is_lost_with_the_directory(lab):
    """No certificate of root and no key of a CA is left. Each command is the one that the last message names."""
    site = Site(lab, 3, 3)
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.hosts[1].reinstall()
    site.workstation.run("cd ~; rm -r prod; kelson cluster pull prod 10.0.0.1 --ssh-user ubuntu --yes; cd prod")
    site.fails("kelson cluster rotate-ca . --yes", "kelson cluster replace . m2")
    site.fails("kelson cluster replace . m2 --yes", "kelson cluster remove . m2")
    site.run("kelson cluster remove . m2 --yes; kelson cluster rotate-ca . --yes; kelson cluster rotate-ca . --yes --force")
    site.run("kelson cluster add . m2=10.0.0.2 --yes")
    site.check(*site.hosts)
