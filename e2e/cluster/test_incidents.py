"""Stories of `kelson cluster` in an incident, with an old copy of the directory or none. cluster.py runs them."""

import os
import re

from lab import ROOT, Machine, create_lab, eventually
from managed import Site, expect, install_by_hand


def boot_ids(site: Site) -> set[str]:
    return {(machine.root / "run/boot_id").read_text() for machine in site.machines}


def expire(site: Site, stem: str, ca: str) -> None:
    """Gives the certificate STEM.crt in the current directory a date that has passed."""
    site.run(f"""openssl x509 -x509toreq -copy_extensions copy -in {stem}.crt -key {stem}.key -out ~/request
        openssl x509 -req -copy_extensions copy -in ~/request -CA {ca}.crt -CAkey {ca}.key -days 0 -out {stem}.crt""")


def is_stopped_for_good(machine: Machine) -> bool:
    return machine.attempt("systemctl is-active kelson")[1] == "inactive\n"


def restarts_and_reboots_fail_no_request() -> None:
    site = Site(3, 3)
    m1, m2, m3 = site.machines
    site.run("kelson cluster apply . --yes; echo ETCD_LOG_LEVEL=warn >> m1/kelson.env")
    site.put("first")
    pids, former_boots = site.pids(), boot_ids(site)
    with site.writing(m1, m2, m3):
        expect("leaves what differs from the directory: ETCD_LOG_LEVEL", site.run("kelson cluster restart . --yes"))
        assert all(old != new for old, new in zip(pids, site.pids(), strict=True)) and boot_ids(site) == former_boots
        site.run("kelson cluster restart . --reboot --yes")
    assert not boot_ids(site) & former_boots
    assert "LOG_LEVEL" not in m1.run("cat /etc/kelson/kelson.env")
    site.check(m1, m2, m3)
    site.run(f"cat {m2.root}/run/boot_id > /run/boot_id")
    site.refuses("kelson cluster restart . --reboot --yes", "runs on the machine of m2")
    m3.power_off()
    site.refuses("kelson cluster restart . m1 --yes", "quorum")


def last_years_copy_rescues_the_cluster() -> None:
    """The copy has expired certificates. It lacks a setting, a data key, a revocation and the move of a member."""
    site = Site(5, 3)
    m1, m2, _, m4, m5 = site.machines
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
    for machine in (m5, m2, m4):
        assert machine.run("cat /etc/kelson/data.keys") == site.run("cat ~/lost/data.keys")
        site.fails(f"kelson get key --cert app.crt --key app.key --endpoints https://{machine.address}:2379", "revoked")


def a_replacement_from_an_old_copy_spares_the_pipeline() -> None:
    """The old copy renews its expired certificate by itself, and the pipeline's checkout never learns of that."""
    site = Site(3, 3)
    site.run("kelson cluster apply . --yes; cp -R . ~/checkout")
    expire(site, "m2/peer", "peer-ca")
    site.machines[1].reinstall()
    site.run("kelson cluster replace . m2 --yes; kelson cluster apply ~/checkout --yes")
    site.check(*site.machines)


def no_copy_of_the_directory_is_left() -> None:
    """The cluster gets new CAs, while an application goes on with the old ones."""
    site = Site(3, 3)
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.workstation.run("cd ~; mkdir application; cp prod/root.* prod/client-ca.crt application; rm -r prod")
    output = site.workstation.run("kelson cluster pull prod 10.0.0.2 --ssh-user ubuntu --yes; cd prod")
    expect("lacks peer-ca.key and client-ca.key", output)
    with site.writing(*site.machines, files="application"):
        site.run("kelson cluster rotate-ca . --yes")
    expect("The CAs are replaced", site.run("kelson cluster rotate-ca . --yes --force"))
    site.run("kelson certs renew .; kelson cluster apply . --yes")
    site.check(*site.machines)


def a_cluster_that_was_set_up_by_hand_is_taken_over() -> None:
    """It has plain HTTP, a password, a common token, another user, and its data directory in a YAML file."""
    workstation, machines = create_lab(3)
    peers = ",".join(f"{machine.name}=http://{machine.address}:2380" for machine in machines)
    for machine in machines:
        install_by_hand(machine, os.environ["KELSON"], user="etcd")
        settings = {"name": machine.name, "data-dir": "/srv/etcd", "initial-cluster": peers, "initial-cluster-token": "k8s_etcd"}
        settings |= dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), f"http://{machine.address}:2380")
        settings |= dict.fromkeys(("listen-client-urls", "advertise-client-urls"), f"http://{machine.address}:2379")
        machine.run("install -d /etc/kelson; install -d -o etcd /srv/etcd; echo ETCD_CONFIG_FILE=/etc/kelson/etcd.yaml > /etc/kelson/kelson.env")
        (machine.root / "etc/kelson/etcd.yaml").write_text("".join(f"{name}: {value}\n" for name, value in settings.items()))
        machine.run("systemctl enable kelson; systemctl start --no-block kelson")
    workstation.run("""export ETCDCTL_COMMAND_TIMEOUT=1m ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_ENDPOINTS=http://10.0.0.1:2379
        kelson put key value; kelson user add root:hidden; kelson user grant-role root root; kelson auth enable
        export ETCDCTL_USER=root:hidden""")
    pids = [machine.member_pid() for machine in machines]
    print(workstation.run("kelson cluster pull prod 10.0.0.1 --yes; cd prod; . ./cluster.env; kelson cluster apply . --yes"))
    assert [machine.member_pid() for machine in machines] == pids
    machines[2].run("systemctl stop kelson")
    print(workstation.run("kelson cluster replace . m3 --yes; kelson snapshot save ~/backup.db; kelson cluster restore . ~/backup.db --yes"))
    for machine in machines[1:]:
        machine.run("systemctl stop kelson; rm -r /srv/etcd/member")
    print(workstation.run("kelson cluster recover . --yes"))
    for machine in machines:
        assert workstation.run(f"kelson get key --print-value-only --endpoints http://{machine.address}:2379") == "value\n"
        assert machine.run("stat -c %U /srv/etcd/member") == "etcd\n"
    assert not workstation.run("grep -r -l hidden . || true")


def a_failure_of_ssh_splits_no_cluster() -> None:
    site = Site(3, 3)
    site.run("kelson cluster apply . --yes; kelson snapshot save ~/backup.db")
    site.put("later")
    site.refuses("kelson cluster restore . ~/backup.db --yes --new-revision 1", "revision")
    site.run("printf 'Host 10.0.0.2 10.0.0.3\\n  Port 1\\n' > /etc/ssh/local.conf")
    for command in ("restore . ~/backup.db", "recover ."):
        site.refuses(f"kelson cluster {command} --yes --without m2,m3", "quorum")
    site.check(*site.machines)


def a_move_needs_the_peer_port() -> None:
    site = Site(4, 3)
    m1, m2, _, m4 = site.machines
    site.run("kelson cluster apply . --yes")
    site.put("first")
    m1.run("ip rule add to 10.0.0.4 ipproto 6 dport 2380 prohibit")
    site.refuses("kelson cluster replace . m3=10.0.0.4 --yes", "2380")
    m1.run("ip rule delete to 10.0.0.4 ipproto 6 dport 2380 prohibit")
    site.run("kelson cluster replace . m3=10.0.0.4 --yes")
    site.check(m1, m2, m4)


def member_id(site: Site, machine: Machine) -> str:
    """Returns the id under which m1 lists the member of `machine`, or nothing."""
    return site.run(f"kelson member list --endpoints https://10.0.0.1:2379 | sed -n 's/,.* {machine.name},.*//p'").strip()


def remove_member(site: Site, machine: Machine) -> str:
    """Removes the member of `machine` behind the back of `kelson cluster`, and returns its id."""
    former_id = member_id(site, machine)
    removal = f"kelson member remove {former_id} --endpoints https://10.0.0.1:2379"
    eventually("the removal", lambda: site.workstation.attempt(removal)[0] == 0)
    return former_id


def check_restart_after_signal(machine: Machine, signal: str) -> None:
    signaled_pid = machine.member_pid()
    machine.signal_member(signal)
    eventually(f"a restart after SIG{signal}", lambda: machine.member_pid() not in (0, signaled_pid))
    eventually("its readiness", lambda: machine.attempt("systemctl is-active kelson")[0] == 0)


def a_removed_member_stays_stopped() -> None:
    check_that_only_a_removal_stops(os.environ["KELSON"])


def a_removed_member_of_the_last_release_stays_stopped() -> None:
    check_that_only_a_removal_stops(os.environ["KELSON_RELEASED"])


def check_that_only_a_removal_stops(binary: str) -> None:
    """m2 and m3 run `binary`. The unit of m3 lacks `RestartPreventExitStatus=`, as that of release 0.8.0 does."""
    site = Site(3, 3)
    m1, m2, m3 = site.machines
    install_by_hand(m2, binary)
    install_by_hand(m3, binary)
    assert re.search("^RestartPreventExitStatus=0$", (ROOT / "deploy/systemd/kelson.service").read_text(), re.MULTILINE)
    m3.run("sed -i /RestartPreventExitStatus/d /etc/systemd/system/kelson.service")
    site.run("kelson cluster apply . --yes")
    site.put("first")
    for machine, signal in (m3, "KILL"), (m3, "TERM"), (m2, "TERM"):
        check_restart_after_signal(machine, signal)
        site.check(m1, m2, m3)
    remove_member(site, m3)
    eventually("the end of the service", lambda: is_stopped_for_good(m3))
    m3.boot()
    assert is_stopped_for_good(m3)
    site.run("kelson cluster replace . m3 --yes")
    site.check(m1, m2, m3)


def a_removed_member_that_adds_itself_returns() -> None:
    """m2 runs the last release. m3 returns first after its delay, and then as another instance."""
    site = Site(3, 3)
    m1, m2, m3 = site.machines
    install_by_hand(m2, os.environ["KELSON_RELEASED"])
    settings = ("SELF_HEAL=true", "SELF_ADD=true", "SELF_ADD_INSTANCE=first", "SELF_ADD_REJOIN_DELAY=1s")
    site.run("kelson cluster apply . --yes" + "".join(f" --set ETCD_{setting}" for setting in settings))
    site.put("first")

    def await_return(machine: Machine, former_id: str) -> None:
        is_ready = f". ./cluster.env; kelson endpoint health --endpoints https://{machine.address}:2379"
        eventually("a new id", lambda: member_id(site, machine) not in ("", former_id))
        eventually("its promotion", lambda: site.workstation.attempt(is_ready)[0] == 0)
        site.check(m1, m2, m3)

    drop_ins = [machine.root / "etc/systemd/system/kelson.service.d/removed.conf" for machine in site.machines]
    before = [file.read_text() for file in drop_ins]
    settings = ("SELF_ADD_INSTANCE=", "SELF_ADD_REJOIN_DELAY=0s", "LOG_OUTPUTS=/proc/none/log")
    site.fails("kelson cluster apply . --yes" + "".join(f" --set ETCD_{setting}" for setting in settings), "are back on")
    assert [file.read_text() for file in drop_ins] == before
    for machine in m2, m3:
        await_return(machine, remove_member(site, machine))
    site.run("kelson cluster apply . --yes --set ETCD_SELF_ADD_REJOIN_DELAY=0s")
    former_id = remove_member(site, m3)
    eventually("the end of the service", lambda: is_stopped_for_good(m3))
    m3.run("sed -i /INSTANCE/s/first/second/ /etc/kelson/kelson.env; systemctl start kelson")
    await_return(m3, former_id)


def an_expired_ca_and_a_lost_machine() -> None:
    site = Site(4, 3)
    m1, m2, m3, m4 = site.machines
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.run(f"""openssl x509 -in client-ca.crt -key client-ca.key -days 0 -out ~/expired.crt
        for BUNDLE in client-ca.crt m?/client-ca.crt {m1.root}/../m[123]/etc/kelson/client-ca.crt; do cat ~/expired.crt > "$BUNDLE"; done
        sleep 1""")
    m3.power_off()
    site.refuses("kelson cluster replace . m3=10.0.0.4 --yes", "replace-the-cas")
    site.fails("kelson cluster rotate-ca . --yes --force", "m3")
    site.run("kelson cluster replace . m3=10.0.0.4 --yes")
    expect("The CAs are replaced", site.run("kelson certs list .; kelson cluster rotate-ca . --yes"))
    site.check(m1, m2, m4)


def an_old_copy_follows_a_moved_member_to_new_addresses() -> None:
    """Only the former machine of m3 is where the copy expects a member."""
    site = Site(4, 3)
    m1, m2, _, m4 = site.machines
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


def all_machines_get_new_addresses() -> None:
    site = Site(3, 3)
    site.run("kelson cluster apply . --yes")
    site.put("first")
    for number, machine in enumerate(site.machines, 11):
        machine.move(f"10.0.0.{number}")
    recover = "kelson cluster recover . m1=10.0.0.11 m2=10.0.0.12 m3=10.0.0.13 --yes"
    site.interrupt(recover, "==> Start m")
    site.run(recover)
    site.check(*site.machines)
    site.refuses(recover, "nothing to force")


def a_machine_is_lost_with_the_directory() -> None:
    """No certificate of root and no key of a CA is left. Each command is the one that the last message names."""
    site = Site(3, 3)
    site.run("kelson cluster apply . --yes")
    site.put("first")
    site.machines[1].reinstall()
    site.workstation.run("cd ~; rm -r prod; kelson cluster pull prod 10.0.0.1 --ssh-user ubuntu --yes; cd prod")
    site.fails("kelson cluster rotate-ca . --yes", "kelson cluster replace . m2")
    site.fails("kelson cluster replace . m2 --yes", "kelson cluster remove . m2")
    site.run("kelson cluster remove . m2 --yes; kelson cluster rotate-ca . --yes; kelson cluster rotate-ca . --yes --force")
    site.run("kelson cluster add . m2=10.0.0.2 --yes")
    site.check(*site.machines)
