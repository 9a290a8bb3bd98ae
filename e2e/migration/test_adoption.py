"""The stories of `kelson cluster adopt` and `leave`, which cluster.py runs on the layouts of layouts.py."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lab import ROOT, Machine, eventually
from layouts import (
    KELSON_IMAGE,
    Debian,
    DebianWithTls,
    Kubeadm,
    Kubespray,
    Layout,
    Pigsty,
    issue,
    write,
)
from managed import expect, expect_shown
from pages import blocks

LEAVE = "kelson cluster leave prod --yes"
# The workstation of a kubeadm cluster has no credentials.
WITHOUT_CREDENTIALS = "env -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY"


def agents() -> set[Path]:
    """Returns the copies of the binary in /tmp, which all machines share."""
    return set(Path("/tmp").glob("kelson-agent.*"))


@contextmanager
def changing_nothing(layout: Layout) -> Iterator[None]:
    files, former_agents, had_directory = layout.files(), agents(), layout.directory.exists()
    yield
    assert layout.files() == files and layout.directory.exists() == had_directory
    eventually("the end of the agents", lambda: agents() <= former_agents)


def a_playbooks_cluster_moves_and_returns() -> None:
    layout = Kubespray()
    check, move, go_back = (line.split("#")[0] for line in blocks("migration.md")["Move from etcd, and back 1"].splitlines())
    assert all(command in (ROOT / "README.md").read_text() for command in (check, move, go_back))
    with changing_nothing(layout):
        output = layout.run(check)
        layout.fails(move, "there is no terminal")
    with layout.application():
        output += layout.run(f"{move} --yes")
        layout.serves("kelson")
        expect("runs Kelson already", layout.run(f"{move} --yes"))
        expect("nothing to change", layout.run("kelson cluster apply prod"))
        member_key = Path("m1.key").read_bytes()
        assert not any(member_key in path.read_bytes() for path in layout.directory.rglob("*") if path.is_file())

        first = layout.members[0]
        layout.set_owners(first)
        first.run("systemctl enable --now etcd; systemctl restart etcd; systemctl restart kelson")
        layout.serves("kelson")
        output += layout.run(f"{go_back} --yes")
        layout.serves("etcd")
    expect_shown("migration.md", output)
    expect("runs etcd already", layout.run(LEAVE))
    layout.fails("kelson cluster apply prod --yes", "etcd is in charge of 10.0.0.1")
    first.run("systemctl stop etcd; systemctl start kelson; systemctl start etcd")
    layout.serves("etcd")


def an_adopted_cluster_is_managed_and_returns_later() -> None:
    """It has a password and a WAL directory, and loses a machine on the way."""
    layout = Pigsty(spare_machines=1, wal_dir="/srv/fast/wal")
    layout.enable_auth()
    m1, m2, m3, spare = layout.machines
    layout.fails(f"ETCDCTL_USER=root:wrong {layout.adopt}", "authentication failed")
    with layout.application():
        layout.run(layout.adopt)
        for machine in layout.members:
            layout.set_owners(machine)
        layout.run("kelson cluster apply prod --yes --set ETCD_COMPACT_NEAR_QUOTA=true")
        layout.run(f"cp {os.environ['KELSON']} newer; echo >> newer; kelson cluster upgrade prod --yes --binary newer")
        layout.serves("kelson")
    layout.run("kelson snapshot save backup.db; kelson put /app/lost value; kelson cluster restore prod backup.db --yes")
    layout.reboot()
    layout.serves("kelson")

    m3.power_off()
    layout.fails(LEAVE, "first remove or replace a member whose machine is lost")
    layout.members = [m1, m2, spare]
    spare.name, spare_name = m3.name, spare.name
    layout.settings(spare)
    spare.run(f"chmod 755 {layout.keys}; chmod 644 {layout.keys}/*")
    layout.run(f"kelson cluster replace prod m3={spare.address} --yes")
    layout.export(ETCDCTL_ENDPOINTS=",".join(layout.url(machine, 2379) for machine in layout.members))
    layout.serves("kelson")
    layout.fails(LEAVE, "m3: etcd.service is not installed")
    layout.install(spare)
    layout.run("kelson cluster restart prod m3 --yes")
    assert spare.run("systemctl start etcd; systemctl is-active etcd || true") == "inactive\n"
    spare.name = spare_name
    with layout.application():
        expect("differ from Kelson's in ETCD_COMPACT_NEAR_QUOTA", layout.run(LEAVE))
        layout.serves("etcd")
    layout.reboot()
    layout.serves("etcd")


def machines_that_the_playbook_has_rebuilt_join_again() -> None:
    """The playbook starts an empty etcd on each, and two of those are a majority with the adopted cluster's ids."""
    layout = Pigsty(initial_cluster_state="new")
    m1, m2, m3 = layout.members
    layout.run(layout.adopt)
    layout.serves("kelson")
    output = layout.run("kelson cluster pull prod --yes")
    assert "leader" in output and "another cluster" not in output and "Plan" not in output, output
    issue("stranger")
    layout.fails(f"cp -a prod other; cp {Path('stranger.crt').resolve()} other/client-ca.crt; kelson cluster restart other --yes", "replace client-ca.crt")

    # The replacement has another member id than the playbook's etcd will have.
    m3.run("systemctl stop kelson")
    layout.run("kelson cluster replace prod m3 --yes")
    for machine in (m3, m2):
        machine.reinstall()
        layout.install(machine)
        layout.fails(LEAVE, "m3: its etcd has taken no part in the move")
    for machine in (m2, m3):
        machine.run("systemctl start --no-block etcd")
    layout.await_members(m2, m3)
    m1.power_off()
    assert "member.kelson" not in layout.fails(LEAVE, "may have the only copy")
    m1.boot()
    eventually("m1's start", lambda: m1.member_pid() != 0)
    pid = m1.member_pid()
    for command in (LEAVE, layout.adopt):
        layout.fails(command, "m3: its etcd has taken no part in the move")
    layout.fails("kelson cluster recover prod --yes", "a-machine-is-rebuilt")
    assert m1.member_pid() == pid
    for machine in (m2, m3):
        machine.run(f"systemctl stop etcd; mv {layout.data_dir}/member /srv")
    layout.run("kelson cluster recover prod --yes")
    for machine in layout.members:
        layout.set_owners(machine)
        assert machine.run(f"stat -c %U /proc/{machine.member_pid()}").strip() == "etcd"
    layout.reboot()
    layout.serves("kelson")

    m1.run("echo 'auto-compaction-mode: bogus' >> /etc/etcd/etcd.conf")
    expect("m1: etcd's settings may be invalid", layout.run(f"{LEAVE} --dry-run"))
    m1.run("sed -i /bogus/d /etc/etcd/etcd.conf")
    layout.run(LEAVE)
    layout.serves("etcd")


def debians_package_can_be_purged() -> None:
    layout = DebianWithTls()
    with changing_nothing(layout):
        expect("The data goes to /var/lib/kelson", layout.run(f"{layout.adopt} --dry-run"))
        expect("NEVER PURGE", layout.run(f"{layout.adopt} --dry-run --in-place"))
    with layout.application():
        expect("COPIES", layout.run(layout.adopt))
        for machine in layout.members:
            layout.purge(machine)
        layout.run("kelson cluster restart prod --yes")
        layout.serves("kelson")
        layout.fails(LEAVE, "etcd.service is not installed")
        for machine in layout.members:
            layout.install(machine)
            machine.run("systemctl start etcd")
        layout.run(LEAVE)
        layout.serves("etcd")
        layout.run(layout.adopt)
        layout.serves("kelson")


@contextmanager
def apiserver(layout: Layout) -> Iterator[None]:
    """Checks that the real kube-apiserver of KUBE_APISERVER, if that is set, keeps its objects and one watch meanwhile."""
    if "KUBE_APISERVER" not in os.environ:
        yield
        return
    station, variables = layout.workstation, layout.variables
    station.run("openssl genrsa -out account.key 2048; echo secret,admin,1,system:masters > tokens.csv")
    flags = {"servers": "ENDPOINTS", "cafile": "CACERT", "certfile": "CERT", "keyfile": "KEY"}
    command = [os.environ["KUBE_APISERVER"], *(f"--etcd-{flag}={variables[f'ETCDCTL_{name}']}" for flag, name in flags.items())]
    command += ["--cert-dir=serving", "--token-auth-file=tokens.csv", "--service-cluster-ip-range=10.96.0.0/24", f"--advertise-address={station.address}"]
    command += ["--service-account-key-file=account.key", "--service-account-signing-key-file=account.key", "--service-account-issuer=https://lab"]
    with open("apiserver.log", "w") as log:
        subprocess.Popen(station.command(*command), stderr=log)
    call = "curl -sSfk --no-buffer -H 'Authorization: Bearer secret' -H 'Content-Type: application/json' https://127.0.0.1:6443"
    objects, names = f"{call}/api/v1/namespaces/default/configmaps", []

    def create() -> None:
        names.append(f"object-{len(names)}")
        request = f"{objects} -d '{json.dumps({'metadata': {'name': names[-1]}})}'"
        eventually(names[-1], lambda: station.attempt(request)[0] == 0 or station.attempt(f"{objects}/{names[-1]}")[0] == 0)

    def put_both(key: str) -> None:
        Layout.put(layout, key)
        create()

    eventually("kube-apiserver", lambda: station.attempt(f"{call}/readyz")[0] == 0)
    create()
    station.run(f"{objects}?watch=1 > events &")
    layout.put = put_both
    yield

    def watched() -> list[str]:
        return [name for name in re.findall(r'"ADDED".*?"name":"([^"]+)"', (station.home / "events").read_text()) if name in names]

    eventually("the events", lambda: len(watched()) >= len(names))
    assert watched() == names
    print(f"kube-apiserver: one watch has seen all {len(names)} objects")


def kubeadms_static_pods_move_and_return() -> None:
    layout = Kubeadm()
    first = layout.members[0]
    manifest = first.run(f"cat {layout.manifest}")
    adopt = f"{WITHOUT_CREDENTIALS} {layout.adopt}"
    with changing_nothing(layout):
        layout.run(f"{adopt} --dry-run")
        layout.fails(adopt.replace(layout.adopt_flags, ""), "Pass it with --image")
    first.run(f"cp {layout.manifest} {layout.manifest}.bak")
    layout.fails(adopt, "the kubelet also reads")
    first.run(f"rm {layout.manifest}.bak")
    layout.fails(adopt.replace(KELSON_IMAGE, "mistyped"), "etcd was not stopped")
    with layout.application(), apiserver(layout):
        layout.serves("etcd")
        expect("imageRepository: registry.example/kelson\n", layout.run(adopt))
        layout.serves("kelson")
        layout.fails("kelson cluster apply prod --yes", "kubeadm manages the member")
        # The kubelet deletes the images that no pod uses.
        first.run(f"rm -r /var/lib/images/*_etcd:3; sed -i 's/^    - etcd$/&\\n    - --compact-near-quota=true/' {layout.manifest}")
        eventually("the new flag", lambda: first.attempt("grep -qs near-[q]uota /proc/*/cmdline")[0] == 0)
        layout.serves("kelson")
        for machine in layout.members:
            machine.run("mkdir /srv/registry/broken; ln -s /bin/false /srv/registry/broken/etcd")
        layout.fails(f"{LEAVE} --image broken", "etcd has not taken over")
        layout.serves("kelson")
        expect("loses --compact-near-quota", layout.run(f"{WITHOUT_CREDENTIALS} {LEAVE}"))
        layout.serves("etcd")
    assert first.run(f"cat {layout.manifest}") == manifest


def every_problem_is_listed_before_any_change() -> None:
    layout = Debian(spare_machines=2)
    m1, m2, m3, wrapped, bare = layout.machines
    write(wrapped, "/etc/systemd/system/etcd.service", "[Service]\nExecStart=/bin/sh -c 'sleep 9999; true'\n")
    wrapped.run("systemctl start etcd")
    m1.run("mkdir -p /var/lib/kelson/member")
    m2.run("echo RequiredBy=patroni.service >> /etc/systemd/system/etcd.service")
    write(m2, "/etc/systemd/system/patroni.service", "[Service]\nExecStart=/bin/sleep 9999\n")
    m2.run("systemctl start patroni")
    with changing_nothing(layout):
        output = layout.fails(f"kelson cluster adopt prod {' '.join(machine.address for machine in (m1, m2, wrapped, bare))} --yes", "Nothing was changed")
    for text in ("m1: both /var/lib/etcd/default and", "m2: patroni.service depends on", "m3: none of the machines", "in a container", "it runs no etcd"):
        expect(text, output)
    m1.run("rm -r /var/lib/kelson")
    m2.run("sed -i /RequiredBy/d /etc/systemd/system/etcd.service")
    m3.run("systemctl stop etcd")
    layout.fails(layout.adopt, "m3: etcd is not running")
    m3.run("systemctl start etcd")
    layout.fails(f"kelson init other a=10.0.0.9 > /dev/null; {layout.adopt.replace('prod', 'other')}", "directory of another cluster")
    layout.serves("etcd")


def break_unit(machine: Machine, unit: str) -> str:
    """Makes the next start of `unit` fail. Returns the command that repairs it."""
    path = f"/etc/systemd/system/{unit}.service.d/zz.conf"
    write(machine, path, "[Service]\nExecStart=\nExecStart=/bin/sh -c 'echo out of order >&2; exit 1'\n")
    return f"rm {path}"


def a_server_that_does_not_start_leaves_the_other_in_charge() -> None:
    layout = Debian()
    m1, m2, m3 = layout.members
    with layout.application():
        repair = break_unit(m2, "kelson")
        output = layout.fails(layout.adopt, "Kelson has not taken over, because the member of m2 has exited")
        expect("The last log line of m2 is: out of order", output)
        layout.serves("etcd")
        m2.run(repair)
        layout.run(layout.adopt)
        layout.serves("kelson")

        repairs = {machine: break_unit(machine, "etcd") for machine in (m1, m3)}
        for machine in repairs:
            machine.run("echo Restart=always >> /etc/systemd/system/etcd.service.d/zz.conf")
        layout.fails(LEAVE, "etcd has not taken over")
        layout.serves("kelson")
        for machine, repair in repairs.items():
            machine.run(repair)
        layout.run(LEAVE)
        layout.serves("etcd")


def the_way_back_spares_a_cluster_that_serves_and_rescues_one_that_does_not() -> None:
    layout = Kubespray(election_timeout=1000, heartbeat_interval=100)
    m1, m2, m3 = layout.members
    m1.run("echo Before=patroni.service multi-user.target >> /etc/systemd/system/etcd.service")
    layout.run(layout.adopt)
    m1.run("sed -i /^Before=/d /etc/systemd/system/etcd.service; grep -x Before=patroni.service /etc/systemd/system/kelson.service.d/from-etcd.conf")
    layout.run("kelson cluster apply prod --yes --set ETCD_COMPACT_NEAR_QUOTA=true")
    urls = "--listen-peer-urls http://127.0.0.1:7001 --listen-client-urls http://127.0.0.1:4001 --advertise-client-urls http://127.0.0.1:4001"
    write(m1, "/etc/systemd/system/events.service", f"[Service]\nType=notify\nExecStart=/usr/local/bin/etcd --data-dir /srv/events {urls}\n")
    m1.run("systemctl start events")
    layout.fails(f"kelson cluster adopt events {m1.address} --unit events --yes", "events.service cannot move too. Nothing was changed")
    expect("name its unit with --unit", layout.run(f"kelson cluster adopt events {m1.address} --yes"))
    m1.run("systemctl stop events; cp /etc/etcd.env /etc/etcd.unforced; echo ETCD_FORCE_NEW_CLUSTER=true >> /etc/etcd.env")
    m3.run(f"systemctl stop kelson; rm {layout.data_dir}/member/wal/*.wal")
    output = layout.fails(LEAVE, "m1: etcd's settings have --force-new-cluster")
    expect("m3: its data cannot be converted", output)
    m1.run("mv /etc/etcd.unforced /etc/etcd.env")
    layout.serves("kelson", m1, m2)

    m3.run(f"rm -r {layout.data_dir}/member*")
    for machine in (m1, m2):
        machine.run("systemctl stop kelson")
    layout.interrupt(LEAVE, "==> Start etcd")
    for machine in (m1, m2):
        machine.run("systemctl stop etcd")
    for command in ("recover prod", "restore prod prod/before-kelson.db"):
        layout.fails(f"kelson cluster {command} --yes", "'kelson cluster leave prod' is unfinished")
    layout.fails(LEAVE, "a-member-stays-behind")
    layout.serves("etcd", m1, m2)

    layout.run(f"kelson member remove m3; until kelson member add m3 --peer-urls {layout.url(m3, 2380)}; do sleep 1; done")
    m3.run("sed -i s/STATE=new/STATE=existing/ /etc/etcd.env; rm /etc/systemd/system/etcd.service.d/kelson.conf; systemctl start etcd")
    layout.serves("etcd")
    expect("loses its former ETCD_COMPACT_NEAR_QUOTA", layout.run(layout.adopt))
    layout.serves("kelson")


def the_last_machine_of_an_interrupted_way_back_has_the_data() -> None:
    layout = Kubespray(election_timeout=1000, heartbeat_interval=100)
    m1, m2, m3 = layout.members
    layout.run(layout.adopt)
    layout.serves("kelson")
    layout.await_members()
    layout.interrupt(LEAVE, "==> Start etcd")
    for machine in (m2, m3):
        machine.power_off()
    layout.fails(LEAVE, "a-machine-is-lost")
    layout.run("rm prod/unfinished.json")
    layout.fails("kelson cluster recover prod --without m2,m3 --yes", "docs/migration.md")
    m1.run("echo ETCD_FORCE_NEW_CLUSTER=true >> /etc/etcd.env; rm -f /etc/systemd/system/etcd.service.d/kelson.conf; systemctl restart etcd")
    layout.serves("etcd", m1)


def interrupted_commands_are_continued() -> None:
    """Each is killed at each step, and the machines lose their power. Either command then continues."""
    layout = Kubespray(election_timeout=1000, heartbeat_interval=100)
    with layout.application():
        for step in ("==> Install", "==> Check", "==> Stop etcd", "Waiting for"):
            layout.interrupt(layout.adopt, step)
            layout.reboot()
            layout.run(layout.adopt)
            layout.serves("kelson")
            layout.run(LEAVE)
        layout.run(layout.adopt)
        for step in ("==> Stop", "==> Read", "==> Give", "==> Start etcd"):
            for command, program in ((layout.adopt, "kelson"), (LEAVE, "etcd")):
                layout.interrupt(LEAVE, step)
                layout.reboot()
                layout.run(command)
                layout.serves(program)
            layout.run(layout.adopt)


def a_machine_that_fails_during_the_move_leaves_etcd_in_charge() -> None:
    layout = Debian()
    m1, m2, m3 = layout.members
    write(m3, "/etc/systemd/system/kelson.service.d/zz.conf", "[Service]\nExecStart=\nExecStart=/bin/sleep 9999\n")
    with layout.application():
        layout.run(f"{layout.adopt} > log 2>&1 & until grep -q 'Waiting for' log; do sleep 0.1; done")
        m3.power_off()
        output = layout.run("wait $! || true; cat log  # kelson cluster")
        expect("etcd serves on m1, m2.", output)
        layout.serves("etcd", m1, m2)
        (m3.root / "etc/systemd/system/kelson.service.d/zz.conf").unlink()
        m3.boot()
        layout.run(LEAVE)
        layout.serves("etcd")


def five_members_move_with_shadows() -> None:
    """Their data has a disk of its own."""
    layout = Pigsty(5, election_timeout=3000)
    for machine in layout.members:
        machine.run(f"systemctl stop etcd; mount -n --bind {layout.data_dir} {layout.data_dir}; systemctl start etcd")
    layout.run("head -c 750000 /dev/urandom | base64 -w 0 > value; for N in $(seq 105); do kelson put /large/$N < value; done")
    with layout.application():
        expect("Convert a copy of the data on m5", layout.run(layout.adopt))
        layout.serves("kelson")
        for machine in layout.members:
            expect("took over the shadow's copy", (machine.root / "run/journal").read_text())
        expect("nothing to change", layout.run("kelson cluster apply prod"))
        layout.run(LEAVE)
        layout.serves("etcd")


def a_single_member_moves_and_returns() -> None:
    layout = Debian(1)
    with layout.application():
        layout.run(f"{layout.adopt} --in-place --ssh-user ubuntu")
        layout.reboot()
        layout.serves("kelson")
        layout.run(LEAVE)
        layout.reboot()
        layout.serves("etcd")


def a_cluster_that_the_script_has_moved_can_leave() -> None:
    """One member keeps etcd's user, and the workstation has no directory."""
    layout = Debian()
    move, go_back = (blocks("migration.md")[f"kelson-move {number}"].splitlines() for number in (1, 2))
    for machine in layout.members:
        machine.run(f"""install {os.environ["KELSON"]} /usr/local/bin/kelson; install {ROOT}/deploy/systemd/kelson-move /usr/local/bin
            install -m 644 {ROOT}/deploy/systemd/kelson.service /etc/systemd/system; mkdir /etc/kelson; useradd --system --user-group kelson
            DATA_DIR={layout.data_dir} WAL_DIR=""")

    def move_all() -> None:
        for machine, flags in zip(layout.members, ("", "", "--in-place"), strict=True):
            machine.run(f"{move[0]} {flags}")
        layout.serves("kelson")
        assert [machine.run(f"stat -c %U /proc/{machine.member_pid()}").strip() for machine in layout.members] == ["kelson", "kelson", "etcd"]

    move_all()
    # The script of release 0.8.0 does not write this file, which blocks etcd on a machine that joins later.
    layout.members[0].run("rm /etc/kelson/etcd-unit")
    layout.run(f"kelson cluster pull pulled {layout.members[0].address} --yes; grep -x etcd pulled/m1/etcd-unit")
    with layout.application():
        layout.run(f"kelson cluster leave nowhere {layout.members[0].address} --yes")
        layout.serves("etcd")
    # Only the first machine still has files of that move, and only it moves again. The etcd of the others is the cluster.
    for machine in layout.members[1:]:
        machine.run(f"rm -rf /var/lib/kelson/member.kelson {layout.data_dir}/member.kelson /etc/kelson/etcd-data-dir /etc/kelson/cluster.id")
    layout.members[0].run(move[0])
    layout.run(f"kelson cluster leave nowhere {layout.members[0].address} --yes")
    layout.serves("etcd")
    move_all()
    layout.await_members()
    # The members' logs are equal only if none has led alone.
    for machine in layout.members:
        machine.freeze()
    for machine in layout.members:
        machine.run(f"kill -KILL {machine.member_pid()}; systemctl stop kelson")
    for command in go_back:
        for machine in layout.members:
            machine.run(command)
    layout.serves("etcd")
