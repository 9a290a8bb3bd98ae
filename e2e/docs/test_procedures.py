#!/usr/bin/env python3
"""Runs every command block of docs/production.md and docs/recovery.md as it is written, and checks what each promises.
It also runs the introductory blocks of the pages on auth, configuration, installation, monitoring and status.

    KELSON=<binary> [KELSON_ETCD_DIR=target/peers] procedures.py

KELSON_ETCD_DIR holds minio, and etcdctl, which only writes during a renewal of certificates and is not on PATH. The test needs root, ip,
sshd, sudo, OpenSSL 3, curl and systemd-analyze. It runs on the machines of lab.py. After a failure it keeps its directory,
where `m1/run/journal` is a log.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from bucket import introduce_bucket, start_bucket
from lab import ROOT, Machine, create_lab, eventually, run_isolated
from managed import expect_shown
from pages import blocks

PAGES = {name: (ROOT / "docs" / name).read_text() for name in ("production.md", "recovery.md")}
BLOCKS = blocks(*PAGES)
# A value that must appear in no file of a member or of the bucket. It is too short to be compressed.
SECRET = "Rt5+Yb8Lc3_hG6sD"
# For each member, a client that writes with both programs until the file `load-stop` exists.
LOAD = """for MEMBER in $MEMBERS; do
  : > "load-${MEMBER#*=}"
  until [ -e load-stop ]; do
    for CLIENT in kelson "$GO_CLIENT"; do
      ETCDCTL_ENDPOINTS="https://${MEMBER#*=}:2379" $CLIENT put /app/load value --command-timeout 1m || echo "$CLIENT has failed"
    done
  done >> "load-${MEMBER#*=}" 2>&1 &
done"""
# The workstation's `kelson`. It answers the question of `kelson cluster`, as the reader does.
AGREEING = """#!/bin/sh
case "${{1-}} ${{2-}}" in "cluster start" | "cluster push") ;; "cluster "*) set -- "$@" --yes ;; esac
exec {} "$@"
"""
HANDSHAKE = """
import socket, ssl, sys
host, port, ca, own = sys.argv[1:]
context = ssl.create_default_context(cafile=ca)
context.verify_flags |= ssl.VERIFY_X509_STRICT
context.load_cert_chain(own + ".crt", own + ".key")
with context.wrap_socket(socket.create_connection((host, port)), server_hostname=host) as connection:
    print(ssl.DER_cert_to_PEM_cert(connection.getpeercert(True)))
"""


def expect(text: str, output: str) -> None:
    assert text in output, f"expected {text!r} in:\n{output}"


def expect_quoted(text: str, output: str) -> None:
    """Checks that `output` has `text`, and that the recovery page quotes it."""
    expect(f"`{text}`", PAGES["recovery.md"])
    expect(text, output)


class Site:
    """The three machines and the workstation, and the blocks that have not run on them yet."""

    def __init__(self) -> None:
        self.workstation, self.machines = create_lab(3)
        start_bucket(PAGES["production.md"])
        for machine in (self.workstation, *self.machines):
            introduce_bucket(machine)
        program = self.workstation.root / "usr/local/bin/kelson"
        program.unlink()
        program.write_text(AGREEING.format(os.environ["KELSON"]))
        program.chmod(0o755)
        self.unused = set(BLOCKS)
        self.written: dict[str, str] = {}

    def follow(self, name: str, *chosen: Machine) -> str:
        """Runs a block where its first line says. `chosen` are the machines for a block that leaves the choice open."""
        script = BLOCKS[name]
        self.unused.discard(name)
        places = {"# On the workstation": [self.workstation], "# On each machine": self.machines}.get(script.splitlines()[0])
        assert bool(places) != bool(chosen), f"{name} does not run where the test expects"
        return "".join(machine.run(script) for machine in places or chosen)

    def fails(self, script: str) -> str:
        status, output = self.workstation.attempt(script)
        assert status, f"this should fail: {script}\n{output}"
        return output

    def doctor_reports(self, text: str) -> None:
        """Waits until the first block of the recovery page reports the fault that the page quotes as `text`."""
        eventually(text, lambda: text in self.workstation.attempt(BLOCKS["Recovery 1"])[1])
        expect_quoted(text, self.fails(BLOCKS["Recovery 1"]))

    def put(self, key: str, value: str = SECRET) -> None:
        self.workstation.run(f"kelson put /app/{key} {value}")
        self.written[f"/app/{key}"] = value

    def revision(self) -> int:
        return json.loads(self.workstation.run("kelson get / -w json 2> /dev/null"))["header"]["revision"]

    def wait_for_archive(self, key: str) -> None:
        eventually(f"{key} in the archive", lambda: key in self.workstation.attempt('kelson archive history "$ARCHIVE" --identity archive.key')[1])

    def check(self) -> None:
        """Checks that three voters serve exactly what was written, that the doctor finds no fault, and that all is secured."""
        eventually("no fault", lambda: self.workstation.attempt("kelson doctor")[0] == 0)
        self.follow("Recovery 1")
        report = json.loads(self.workstation.run("kelson status -w json"))
        assert sorted(member["role"] for member in report["members"]) == ["follower", "follower", "leader"], report["members"]
        for machine in self.machines:
            lines = self.workstation.run(f"ETCDCTL_ENDPOINTS=https://{machine.address}:2379 kelson get /app/ --prefix").split()
            assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.written, (machine.name, lines, self.written)
            assert not re.search("FORCE|RESTORED|STATE=new", machine.run("cat /etc/kelson/kelson.env")), "a setting was left behind"
            assert not machine.run("find /etc/kelson /var/lib/kelson -maxdepth 1 -type f -perm /o=r")
        expect("permission denied", self.fails("ETCDCTL_CERT=app.crt ETCDCTL_KEY=app.key kelson get /other"))
        places = ["minio/data", *(machine.root / "var/lib/kelson" for machine in self.machines)]
        leaks = subprocess.run(["grep", "-rlsF", SECRET, *places], capture_output=True, text=True, check=False).stdout
        assert not leaks, f"plaintext in {leaks}"


def install(site: Site, machine: Machine) -> None:
    (machine.home / "kelson").symlink_to(os.environ["KELSON"])
    (machine.home / "deploy").symlink_to(ROOT / "deploy")
    site.follow("Install by hand 1", machine)


def reach_production(site: Site) -> None:
    assert len(BLOCKS["Create the cluster 1"].splitlines()[1:]) == 2
    install(site, site.machines[0])
    expect_shown("production.md", output := site.follow("Create the cluster 1"))
    expect("Checked m1, m2, m3. Faults: 0.", output)
    findings = site.machines[1].run("systemd-analyze verify --man=no /etc/systemd/system/kelson.service")
    assert "kelson" not in findings, findings
    site.follow("Create the cluster 2")
    site.workstation.run("cp -R . ../first-day")
    site.follow("Enable auth 1")
    site.written["/app/greeting"] = "hello"
    site.follow("Turn on the archive 1")
    site.put("secret")
    site.wait_for_archive("/app/secret")
    findings = json.loads(site.workstation.run("kelson doctor -w json"))["findings"]
    assert {finding["check"] for finding in findings} <= {"disk_latency", "slow_link"}, findings
    expect("/app/greeting\nhello\n", site.follow("Practice a restore 1"))
    for machine in site.machines:
        files = "client-ca.crl client-ca.crt data.keys issued.json kelson.env peer-ca.crt peer.crt peer.key server.crt server.key trust.log"
        assert sorted(machine.run("ls -A /etc/kelson").split()) == files.split()
    expect("not the directory of a member", site.fails("./push .=10.0.0.1"))

    # Each port accepts the certificates of its own CA, and no other.
    client, peer = "--cert root.crt --key root.key", "--cert m2/peer.crt --key m2/peer.key"
    expect("health", site.workstation.run(f"curl -sSf --cacert client-ca.crt {client} https://10.0.0.1:2379/health"))
    for credentials in ("", peer, "--cert m2/server.crt --key m2/server.key"):
        site.fails(f"curl -sS --cacert client-ca.crt {credentials} https://10.0.0.1:2379/health")
    # The error of the connection differs between tries.
    for command in ("get key", "snapshot save refused.db", "status") * 10:
        expect("give --cert and --key", site.fails(f"env -u ETCDCTL_CERT -u ETCDCTL_KEY kelson {command}"))
    expect("unknown ca", site.fails(f"curl -sS --cacert peer-ca.crt {client} https://10.0.0.1:2380/version"))
    expect("kelson_auth_enabled 1", site.workstation.run("curl -sSf http://10.0.0.1:2381/metrics"))


@contextmanager
def running(machine: Machine, command: str) -> Iterator[Path]:
    """Runs a one-line command in the background until the context ends. Yields the file with its output."""
    log = machine.home / "background.log"
    log.write_text("")
    # The command has a line of its own, because it may end in a comment. `env` takes its leading assignments.
    machine.run(f"(exec env {command}\n) > {log} 2>&1 &\nBACKGROUND=$!")
    yield log
    machine.run("kill $BACKGROUND; wait $BACKGROUND || true")


def inspect_the_cluster(site: Site) -> None:
    metrics, readiness = blocks("monitoring.md")["Monitoring 1"].splitlines()
    expect("kelson_build_info", site.workstation.run(metrics))
    assert site.workstation.run(f"{readiness} 2> /dev/null").strip() == "ok"
    doctor, status, serve = blocks("status.md")["Status page and doctor 1"].splitlines()
    expect("Faults: 0.", site.workstation.run(doctor))
    expect("leader", site.workstation.run(status))
    with running(site.workstation, serve) as log:
        eventually("the page's URL", lambda: "Ctrl-C" in log.read_text())
        url = re.search(r"http://127\S+", log.read_text())[0]
        assert len(json.loads(site.workstation.run(f"curl -sSf {url}/json"))["members"]) == len(site.machines)


def try_on_one_machine() -> None:
    """Starts Kelson in each way that the manual shows, and enables auth with passwords on the throwaway cluster."""
    machine = Machine.create("laptop", "10.0.0.101")
    (machine.root / "usr/local/bin/kelson").symlink_to(os.environ["KELSON"])
    (machine.root / "etc/kelson").mkdir()
    shutil.copy(ROOT / "deploy/systemd/kelson.yaml", machine.root / "etc/kelson")
    for command in blocks("configuration.md")["Configuration 1"].splitlines():
        with running(machine, command):
            eventually(command, lambda: machine.attempt("kelson put key value")[0] == 0)
        machine.run("test -d /var/lib/kelson/member; rm -r /var/lib/kelson")

    with running(machine, blocks("install.md")["A throwaway cluster 1"]) as log:
        eventually("three members", lambda: "127.0.0.1:2381" in log.read_text())
        # Each command reads one line of its input at each prompt, also without a terminal.
        machine.run(f"yes secret | (\n{blocks('auth.md')['Enabling it 1']})")
        expect("hello", machine.run("kelson --user root:secret get /app/greeting"))
        expect("permission denied", machine.attempt("kelson --user app:secret put /other value")[1])
        expect("user name is empty", machine.attempt("kelson get /app/greeting")[1])
    print("try_on_one_machine: ok")


def served_certificate(site: Site, machine: Machine, port: int) -> str:
    """Returns the PEM that a member presents, once Python has verified it strictly."""
    files = {2379: "client-ca.crt root", 2380: "peer-ca.crt m1/peer"}[port]
    return site.workstation.run(f"{sys.executable} -c '{HANDSHAKE}' {machine.address} {port} {files}")


def renew_under_load(site: Site) -> None:
    """Every request makes a new connection to one member, so a single failed handshake shows."""
    directory = site.workstation.home / "prod"
    ports = [(machine, port, name) for machine in site.machines for port, name in ((2379, "server"), (2380, "peer"))]
    before = {served_certificate(site, machine, port) for machine, port, _ in ports}
    services = [machine.member_pid() for machine in site.machines]
    site.workstation.run(f"GO_CLIENT={os.environ['KELSON_ETCD_DIR']}/etcdctl\n{LOAD}")

    def wait_for_requests() -> None:
        logs = [directory / f"load-{machine.address}" for machine in site.machines]
        goals = {log: len(log.read_text().splitlines()) + 6 for log in logs}
        eventually("requests", lambda: all(len(log.read_text().splitlines()) >= goal for log, goal in goals.items()))

    for _ in range(3):
        wait_for_requests()
        expect("Renewed app.crt", site.follow("Renew the certificates 1"))
    wait_for_requests()
    for machine, port, name in ports:
        served = served_certificate(site, machine, port)
        assert served not in before and served.split() == (directory / machine.name / f"{name}.crt").read_text().split()
    results = site.workstation.run("touch load-stop; wait; cat load-1*; rm load-*").splitlines()
    assert set(results) == {"OK"}, [line for line in results if line != "OK"]
    assert services == [machine.member_pid() for machine in site.machines]
    site.written["/app/load"] = "value"
    print(f"{len(results)} requests during 3 renewals, none failed")


def renew_expired_certificates(site: Site) -> None:
    for machine in site.machines:
        site.workstation.run(f"""openssl req -new -key {machine.name}/server.key -subj /CN=old -addext subjectAltName=IP:{machine.address} |
            openssl x509 -req -copy_extensions copy -CA client-ca.crt -CAkey client-ca.key -days 0 -out {machine.name}/server.crt""")
        shutil.copyfile(site.workstation.home / "prod" / machine.name / "server.crt", machine.root / "etc/kelson/server.crt")
    site.doctor_reports("certificate expired")
    expect("Renew it, which needs no restart", site.fails("kelson doctor"))
    expect("EXPIRED", site.workstation.run("kelson certs list ."))
    site.follow("Renew the certificates 1")
    assert "EXPIRED" not in site.workstation.run("kelson certs list .")


def revoke_a_client_and_replace_the_cas(site: Site) -> None:
    as_app = "kelson get /app/greeting --cert {0}.crt --key {0}.key"
    site.follow("Revoke a client 1")
    site.fails(as_app.format(".revoked/app.1/app"))
    site.workstation.run("kelson certs client . app; cp app.crt app.key ~")
    expect("app.crt  app.key  client-ca.crt", site.follow("Replace the CAs 1"))
    # Both certificates work until the second run. The new one comes last, as after a restart of the application.
    for files in ("~/app", "app"):
        expect("hello", site.workstation.run(as_app.format(files)))
    expect("The CAs are replaced", site.follow("Replace the CAs 1"))
    site.fails(as_app.format("~/app"))


def rotate_the_data_key(site: Site) -> None:
    site.workstation.run("cp data.keys old.keys")
    site.follow("Rotate the data key 1")
    keys = site.workstation.run("cat data.keys")
    assert len(set(keys.split())) == 2
    # A directory that has missed the rotation must not take the new key away.
    expect("newest data key", site.fails("cp old.keys m1/data.keys; ./push"))
    assert [machine.run("cat /etc/kelson/data.keys") for machine in site.machines] == [keys] * 3
    site.workstation.run('rm old.keys; sed -i 2d data.keys; for COPY in */data.keys; do cp data.keys "$COPY"; done')
    for machine in site.machines:
        machine.run("sed -i 2d /etc/kelson/data.keys")


def change_a_setting_while_members_are_down(site: Site) -> None:
    """One machine has kept only its data, as after a new installation of its system. All start without the old data key."""
    for machine in site.machines:
        machine.run("systemctl stop kelson")
    site.machines[2].run("rm /etc/kelson/*")
    expect("not a member", site.fails("./push m1 m9"))
    expect("ETCD_QUOTA_BACKEND_BYTES", site.fails("kelson cluster apply . --set ETCD_QUOTA_BACKEND_BYTES=8gigs"))
    expect("add a unit", site.fails("kelson cluster apply . --set ETCD_QUOTA_BACKEND_BYTES=8"))
    site.follow("Change a setting 1")
    expect("nothing to change", site.follow("Upgrade 1"))


def reboot_the_machines(site: Site) -> None:
    boot_id = "cat /proc/sys/kernel/random/boot_id"
    former_boots = {machine.run(boot_id) for machine in site.machines}
    site.follow("Patch and reboot the machines 1")
    assert not former_boots & {machine.run(boot_id) for machine in site.machines}


def pull_an_old_directory_and_a_new_one(site: Site) -> None:
    """The old copy is that of the first day. It takes the place of the directory."""
    site.workstation.run("cd ..; mv prod current; mv first-day prod; cd prod; cp ../current/archive.key ../current/*-ca.key ../current/app.* .")
    expect("kelson cluster pull", site.fails("kelson cluster apply ."))
    site.follow("The directory is lost or outdated 1")
    expect("lacks peer-ca.key and client-ca.key", site.follow("The directory is lost or outdated 2"))
    for directory in (".", "rescued"):
        assert "Restart" not in site.workstation.run(f"kelson cluster apply {directory}")
    site.workstation.run("rm -r rescued")


def move_all_machines(site: Site) -> None:
    for number, machine in enumerate(site.machines, 11):
        machine.move(f"10.0.0.{number}")
    site.follow("The machines have new addresses 1")


def replace_by_hand(site: Site, machine: Machine, *, removes: bool) -> None:
    site.follow("Replace a member by hand 1", machine)
    site.workstation.run(f"NAME={machine.name} ADDRESS={machine.address}")
    site.unused.discard("Replace a member by hand 2")

    def succeeds(command: str) -> bool:
        status, output = site.workstation.attempt(command)
        if status:
            expect_quoted("unhealthy cluster", output)
        return not status

    for command in BLOCKS["Replace a member by hand 2"].splitlines()[1 if removes else 2 :]:
        eventually(command, partial(succeeds, command))
    machine.run("systemctl start kelson")


def lose_a_member(site: Site) -> None:
    lost = site.machines[2]
    lost.lose_disk()
    site.put("without-m3")
    site.doctor_reports("Member m3 is unreachable")
    assert lost.attempt("systemctl start kelson")[0], "a member without its data has started"
    expect_quoted("has already been bootstrapped", site.follow("A member is down 1", lost))
    site.follow("Replace a member 1")
    site.check()
    lost.run("mkdir /var/lib/wal; touch /var/lib/wal/log; echo ETCD_WAL_DIR=/var/lib/wal >> /etc/kelson/kelson.env")
    site.follow("Replace a member by hand 1", lost)
    assert lost.run("sed -i /WAL_DIR/d /etc/kelson/kelson.env; find /var/lib/wal -type f") == "/var/lib/wal/wal.old/log\n"
    replace_by_hand(site, lost, removes=True)


def lose_the_quorum(site: Site) -> None:
    *lost, survivor = site.machines
    site.put("before-the-loss")
    site.check()
    refusal = site.fails(BLOCKS["The quorum is lost 1"])
    for machine in lost:
        machine.lose_disk()
    site.doctor_reports("The cluster has no leader")
    # Two empty members are a majority. They must not serve.
    for machine in lost:
        machine.run("systemctl start --no-block kelson")
    expect_shown("recovery.md", refusal + site.follow("The quorum is lost 1"))
    site.check()

    for machine in lost:
        machine.lose_disk()
    assert re.search(r"last T\d+-\d+", site.follow("Force a cluster by hand 1", survivor))
    site.follow("Force a survivor again 1", survivor)
    site.follow("Force a cluster by hand 2", survivor)
    site.put("alone")
    for machine in lost:
        replace_by_hand(site, machine, removes=False)


def put_keys_back(site: Site) -> None:
    """Deletes keys by mistake, and takes them from an earlier snapshot, from the archive, and from a new snapshot."""
    site.workstation.run("kelson snapshot save nightly.db; kelson del /app/greeting")
    site.put("greeting-2")
    expect("created 1 keys", site.follow("Put keys back 1"))
    for history, put_back in ((1, 2), (3, 4)):
        site.workstation.run("kelson del /app/ --prefix")
        deleted = site.revision()
        site.workstation.run(f"kelson put /after/{deleted} value")
        site.wait_for_archive(f"/after/{deleted}")
        expect(f"{deleted}\tDELETE\t/app/greeting", site.follow(f"From the moment before the mistake {history}"))
        site.workstation.run(f"REVISION={deleted - 1}")
        expect(f"created {len(site.written)} keys", site.follow(f"From the moment before the mistake {put_back}"))
    site.workstation.run("rm nightly.db incident.db")


def restore_from_the_archive(site: Site) -> None:
    """One member still has its data, and two have empty disks."""
    site.put("archived")
    site.wait_for_archive("/app/archived")
    seen = site.revision()
    for machine in site.machines[1:]:
        machine.lose_disk()
    site.follow("Restore the cluster 1")
    assert site.revision() > seen
    site.machines[0].run("test -d /var/lib/kelson/member.replaced")


def restore_an_encrypted_snapshot(site: Site) -> None:
    age = Path(os.environ["KELSON_ETCD_DIR"], "age")
    site.workstation.run(f"kelson snapshot save plain.db; {age} -e -i archive.key -o backup.db plain.db; kelson put /app/lost 1")
    site.follow("Restore the cluster 2")
    assert not site.workstation.run("rm plain.db backup.db; find . -name '*.db' -o -name '.snapshot*'")


def restore_from_copies(site: Site) -> None:
    for machine in site.machines:
        machine.run("systemctl stop kelson; cp -a /var/lib/kelson /var/lib/copy; systemctl start kelson")
    site.workstation.run("kelson put /app/after-the-copies 1")
    for machine in site.machines:
        machine.run("systemctl stop kelson; rm -r /var/lib/kelson; mv /var/lib/copy /var/lib/kelson; TOKEN=today")
    assert len(re.findall(r"last T\d+-\d+", site.follow("Restore all members from copies 1"))) == len(site.machines)
    site.follow("Restore all members from copies 2")
    site.follow("Restore all members from copies 3")


def use_up_the_quota(site: Site) -> None:
    for machine in site.machines:
        machine.run("echo ETCD_QUOTA_BACKEND_BYTES=2000000 >> /etc/kelson/kelson.env; systemctl restart kelson")
    fill = "head -c 480000 /dev/zero | kelson put /large/$N"
    expect_quoted("database space exceeded", site.fails(f"for N in 1 2 3 4 5; do {fill}; done"))
    site.doctor_reports("NOSPACE")
    site.workstation.run("kelson del /large/ --prefix")
    for _ in range(2):
        site.follow("The quota is used up 1")
    site.workstation.run(f"N=1; {fill}")

    for machine in site.machines:
        machine.run("echo ETCD_QUOTA_PREFIX_BYTES=/large/=400000 >> /etc/kelson/kelson.env; systemctl restart kelson")
    expect_quoted("prefix quota exceeded", site.fails(f"N=2; {fill}"))
    site.doctor_reports("refuses new keys")
    site.workstation.run("kelson del /large/ --prefix; kelson put /large/small 1")
    for machine in site.machines:
        machine.run("sed -i /QUOTA_PREFIX/d /etc/kelson/kelson.env; systemctl restart kelson")


def add_move_and_remove_a_member(site: Site) -> None:
    """The member has a host name."""
    first, second = (Machine.create(f"m{number}", f"10.0.0.{number}") for number in (4, 5))
    for machine in (first, second):
        introduce_bucket(machine)
    for machine in (first, second, site.workstation, *site.machines):
        machine.run("printf '10.0.0.%s db%s.example.com\\n' 4 4 5 5 >> /etc/hosts")
    expect("Checked m1, m2, m3, m4.", site.follow("Add a member 1"))
    assert len({each.run("grep INITIAL_CLUSTER= /etc/kelson/kelson.env") for each in (first, *site.machines)}) == 1
    site.workstation.run("kelson cluster replace . m4=db5.example.com")
    expect("hello", site.workstation.run("kelson get /app/greeting --endpoints https://db5.example.com:2379"))
    site.follow("Remove a member 1")
    assert not first.member_pid() and not second.member_pid()


def start_over_with_ipv6(site: Site) -> None:
    for number, machine in [*enumerate(site.machines, 1), (100, site.workstation)]:
        machine.run(f"ip address add fd00::{number}/64 dev eth0 nodad")
    create, apply = BLOCKS["Create the cluster 1"].replace("10.0.0.", "fd00::").splitlines()[1:]
    site.workstation.run(f"mkdir ~/ipv6; cd ~/ipv6; {create}")
    first = site.machines[0]
    settings = first.run("sha256sum /etc/kelson/*")
    expect("already runs on fd00::1", site.fails(apply))
    first.run("systemctl stop kelson")
    expect("hold the data of another cluster", site.fails(apply))
    assert first.run("sha256sum /etc/kelson/*") == settings
    site.follow("Start over 1", *site.machines)
    first.run("test -e /var/lib/kelson/member.old/identity; test -e /etc/kelson.old/data.keys")
    expect("Checked m1, m2, m3. Faults: 0.", site.workstation.run(apply))
    site.follow("Create the cluster 2")
    expect("OK", site.workstation.run("kelson put key value"))


def run_inside() -> None:
    """Runs the procedures in the current directory, as the first process of its namespaces."""
    site = Site()
    try_on_one_machine()
    for procedure in (
        reach_production,
        inspect_the_cluster,
        renew_under_load,
        renew_expired_certificates,
        revoke_a_client_and_replace_the_cas,
        rotate_the_data_key,
        change_a_setting_while_members_are_down,
        reboot_the_machines,
        pull_an_old_directory_and_a_new_one,
        put_keys_back,
        lose_a_member,
        lose_the_quorum,
        restore_from_the_archive,
        restore_an_encrypted_snapshot,
        restore_from_copies,
        use_up_the_quota,
        add_move_and_remove_a_member,
        move_all_machines,
    ):
        start = time.monotonic()
        procedure(site)
        site.check()
        print(f"{procedure.__name__}: ok, {time.monotonic() - start:.0f} s")
    start_over_with_ipv6(site)
    assert not site.unused, f"no procedure runs these blocks: {sorted(site.unused)}"
    print(f"ran all {len(BLOCKS)} command blocks of {' and '.join(PAGES)}")


def main() -> None:
    if os.getpid() == 1:
        return run_inside()
    if "KELSON" not in os.environ or sys.argv[1:]:
        sys.exit(__doc__)
    os.environ.setdefault("KELSON_ETCD_DIR", str(ROOT / "target/peers"))
    return sys.exit(0 if run_isolated() else 1)


if __name__ == "__main__":
    main()
