"""Tests the guarantees of hosts.py: its faults are real, the hosts are isolated from the real machine, and a lab leaves nothing behind."""

import os
import re
import signal
import subprocess
import sys
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import SkipTest

import pytest

from e2e.lab import hosts, hosts_cgroups
from e2e.lab.hosts import Lab, require_hosts
from e2e.lab.site import check_service_journal
from e2e.lab.tools import ROOT, MissingRequirement, kelson
from e2e.lab.waiting import eventually

PAIR = {"one": "10.0.0.1", "two": "10.0.0.2"}
# This service leaves a file behind only if it is stopped in an orderly way.
SERVICE = """[Service]
ExecStart=sleep infinity
ExecStop=touch /srv/stopped
[Install]
WantedBy=multi-user.target
"""
# A test for a second pytest. It reports its lab, and fails once its standard input ends.
INNER_TEST = """
import sys
import pytest

@pytest.mark.ci
def test_inner(lab):
    host = lab.add_host("one", "10.0.0.1")
    host.run("echo last words | systemd-cat; journalctl --sync; sleep infinity &")
    print("LAB", lab.directory, host.pid, flush=True)
    sys.stdin.read()
    pytest.fail("as planned")
"""


def logs_in(source, address):
    return source.attempt(f"ssh -o ConnectTimeout=2 {address} true")[0] == 0


def reaches(source, address):
    eventually(f"a login at {address}", lambda: logs_in(source, address))


@pytest.mark.ci
def test_a_host_has_systemd_a_journal_sshd_and_sudo(lab):
    one, two = lab.add_hosts(PAIR)
    assert one.run("cat /proc/1/comm; systemctl is-system-running --wait") == "systemd\nrunning\n"
    assert one.run("ssh ubuntu@10.0.0.2 'whoami; sudo whoami; hostname'") == "ubuntu\nroot\ntwo\n"
    assert "Accepted publickey for ubuntu" in two.journal("ssh")
    assert one.run("cat /etc/machine-id") != two.run("cat /etc/machine-id")


@pytest.mark.ci
def test_the_shell_of_a_host_is_persistent_and_reports_failures(lab):
    host = lab.add_host("one", "10.0.0.1")
    host.run("cd /srv; WORD=kept")
    assert host.attempt("echo $WORD; (exit 3); echo unreachable") == (3, "kept\n")
    assert host.run("echo $WORD $PWD") == "kept /srv\n"
    with pytest.raises(AssertionError, match="(?s)failed on one.*reason"):
        host.run("while sleep 1; do :; done & echo reason >&2; false")
    assert host.run("pwd") == "/root\n"


@pytest.mark.release
def test_reboots_power_cuts_and_reinstallations(lab):
    one, two = lab.add_hosts(PAIR)
    one.write("/usr/lib/systemd/system/example.service", SERVICE)
    one.run("systemctl enable --now example")
    boots = {one.boot_id}
    for restart, is_orderly in ((one.boot, False), (one.reboot, True)):
        restart()
        one.run("systemctl is-system-running --wait; systemctl is-active example")
        assert (one.root / "srv/stopped").exists() == is_orderly
        boots.add(one.run("cat /proc/sys/kernel/random/boot_id").strip())
        reaches(two, one.address)
    assert len(boots) == 3
    one.reinstall()
    one.run("test ! -e /srv/stopped; test ! -e /usr/lib/systemd/system/example.service")
    reaches(two, one.address)
    two.attempt("ssh 10.0.0.1 systemctl poweroff")
    eventually("the host to power off", lambda: not one.is_on)
    lab.close()
    assert sorted("example.service" in log.read_text() for log in lab.journals.glob("one-*.log")) == [False, True]


@pytest.mark.release
@pytest.mark.parametrize(
    ("lines", "complaint"),
    [("ExecStart=sleep infinity\nMistyped=yes", "Unknown key"), ("ExecStart=env --ignore-signal=TERM sleep infinity\nTimeoutStopSec=1", "timed out")],
    ids=["unknown setting", "ignored SIGTERM"],
)
def test_complaints_of_systemd_fail_a_scenario(lab, lines, complaint):
    host = lab.add_host("one", "10.0.0.1")
    check_service_journal(host)
    host.write("/etc/systemd/system/kelson.service", f"[Service]\n{lines}\n")
    host.run("systemctl daemon-reload; systemctl start kelson")
    eventually("the service's program", lambda: host.run(f"cat /proc/{host.member_pid()}/comm") == "sleep\n")
    host.run("systemctl stop kelson")
    with pytest.raises(AssertionError, match=complaint):
        check_service_journal(host)


@pytest.mark.release
def test_cables_and_addresses(lab):
    one, two = lab.add_hosts(PAIR)
    one.unplug()
    assert not logs_in(two, "10.0.0.1") and not logs_in(one, "10.0.0.2")
    one.plug_in()
    reaches(two, "10.0.0.1")
    one.run("touch /srv/kept")
    one.move("10.0.0.11")
    reaches(two, "10.0.0.11")
    assert not logs_in(two, "10.0.0.1") and two.run("ssh 10.0.0.11 ls /srv") == "kept\n"


@pytest.mark.ci
def test_the_network_has_no_route_out(lab):
    """This reads the routes and the devices, so it sends nothing even if the lab is broken."""
    host = lab.add_host("one", "10.0.0.1")
    for command, devices in ((host.command, {"lo", "eth0"}), (lab.command, {"lo", "bridge0", "one"})):
        routes = subprocess.check_output(command("sh", "-c", "ip -4 route; ip -6 route"), text=True)
        assert {line.split()[0] for line in routes.splitlines()} - {"fe80::/64"} == {"10.0.0.0/24"}
        links = subprocess.check_output(command("ip", "-brief", "link", "show", "up"), text=True)
        assert set(re.findall(r"^\w+", links, re.MULTILINE)) == devices


@pytest.mark.ci
def test_a_host_cannot_change_the_real_machine(lab, scratch):
    host = lab.add_host("one", "10.0.0.1")
    paths = [f"{directory}/{uuid.uuid4()}" for directory in ("", "/etc", "/usr/share", "/usr/local", "/var/lib", "/run", "/tmp", "/root", "/dev/shm")]
    host.run(f"touch {' '.join(paths)}")
    assert not [path for path in paths if Path(path).exists()]
    assert str(scratch) not in Path("/proc/self/mountinfo").read_text()
    for kind in ("cgroup", "ipc", "mnt", "net", "pid", "uts"):
        assert host.run(f"readlink /proc/1/ns/{kind} /proc/self/ns/{kind} | uniq").split() == [os.readlink(f"/proc/{host.pid}/ns/{kind}")]
        assert os.readlink(f"/proc/{host.pid}/ns/{kind}") != os.readlink(f"/proc/self/ns/{kind}")
    # These only ask for the permission, because a write that succeeded would change the real kernel.
    assert not host.run("find /proc/sys -path /proc/sys/net -prune -o -writable -print; find /sys/kernel /sys/module -maxdepth 3 ! -type l -writable")
    assert "binfmt_misc" not in host.run("cat /proc/mounts") and not host.run("find /dev -type b")
    # CAP_SYS_MODULE, CAP_SYS_RAWIO and CAP_SYS_TIME.
    for mask in host.run("awk '/^CapBnd/ { print $2 }' /proc/1/status /proc/self/status").split():
        assert not int(mask, 16) & (1 << 16 | 1 << 17 | 1 << 25)


@pytest.mark.ci
def test_a_host_learns_no_secret_of_the_real_machine(scratch, monkeypatch):
    secret = uuid.uuid4().hex
    monkeypatch.setenv("HTTPS_PROXY", f"http://{secret}.invalid")
    (scratch / secret).touch()
    with Lab(scratch / "lab") as lab:
        host = lab.add_host("one", "10.0.0.1")
        assert secret not in host.run("env; cat /proc/1/environ; systemctl show-environment; find / -xdev")
        assert host.run("cat /etc/resolv.conf; ls /home; ls -A /root; find /usr/local /mnt -type f") == "ubuntu\n.ssh\n"
        assert host.run("ls /etc/ssh/*key*") == "/etc/ssh/ssh_host_ed25519_key\n"
        assert host.run("cat /etc/ssh/*key ~/.ssh/id_ed25519") == (lab.directory / "key").read_text() * 2
        assert set(host.run("cut -d: -f2 /etc/shadow").split()) <= {"*", "!*"}


@pytest.mark.ci
def test_shared_files_are_read_only_on_present_and_future_hosts(lab, scratch):
    private = scratch / "a private directory"
    private.mkdir(mode=0o700)
    (private / "files").mkdir()
    (private / "file").write_text("single\n")
    earlier = lab.add_host("one", "10.0.0.1")
    directory, file = lab.share(private / "files"), lab.share(private / "file")
    later = lab.add_host("two", "10.0.0.2")
    (private / "files/added").write_text("added\n")
    for host in (earlier, later):
        sandboxed = "systemd-run --quiet --pipe --uid ubuntu -p ProtectHome=yes -p PrivateTmp=yes"
        assert host.run(f"{sandboxed} cat {file} {directory}/added | cat") == "single\nadded\n"
        for path in (file, directory / "new"):
            assert "Read-only file system" in host.attempt(f"touch {path}")[1]


@pytest.mark.release
def test_two_labs_use_the_same_addresses(lab, scratch):
    one, _ = lab.add_hosts(PAIR)
    with Lab(scratch / "other") as other:
        first, _ = other.add_hosts({"first": "10.0.0.1", "second": "10.0.0.2"})
        assert [host.run("ssh 10.0.0.2 hostname") for host in (one, first)] == ["two\n", "second\n"]
    assert not other.cgroup.exists() and one.run("ssh 10.0.0.2 hostname") == "two\n"


@pytest.mark.release
def test_a_boot_takes_little_cpu_time(lab):
    """A boot takes about 0.4 s. The limit is far above that, and catches a service that should have been masked."""
    lab.add_host("one", "10.0.0.1").run("systemctl is-system-running --wait")
    assert int(re.search(r"usage_usec (\d+)", (lab.cgroup / "cpu.stat").read_text())[1]) < 3_000_000


@contextmanager
def inner_pytest(scratch):
    """Yields a second pytest whose test is waiting, with its lab and the process ID of a host's systemd."""
    require_hosts()
    (scratch / "test_inner.py").write_text(INNER_TEST)
    command = [sys.executable, "-B", "-m", "pytest", "-s", "-c", ROOT / "e2e/pytest.ini", "--noconftest", "-p", "e2e.conftest", scratch / "test_inner.py"]
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "TMPDIR": str(scratch)}
    # A job that a shell starts in the background inherits an ignored SIGINT.
    command = ["env", "--default-signal=INT", *command]
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        directory, pid = next(match for line in process.stdout if (match := re.search(r"LAB (.+) (\d+)$", line))).groups()
        yield process, Lab(Path(directory)), int(pid)


def processes_in(lab):
    """Returns the processes that have the lab's directory or cgroup in their working directory, mounts or cgroups."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            text = os.readlink(process / "cwd") + (process / "mountinfo").read_text() + (process / "cgroup").read_text()
            if str(lab.directory) in text or lab.cgroup.name in text:
                found.append(int(process.name))
    return found


@pytest.mark.release
@pytest.mark.parametrize("ending", ["failure", "SIGINT", "SIGTERM", "SIGKILL"])
def test_a_lab_leaves_nothing_behind(scratch, ending):
    with inner_pytest(scratch) as (process, lab, systemd):
        assert systemd in processes_in(lab) and lab.cgroup.exists()
        if ending != "failure":
            os.killpg(process.pid, getattr(signal, ending))
            process.wait(120)
        output = process.communicate(timeout=120)[0]
        assert process.returncode != 0
    eventually("the end of the lab", lambda: not lab.cgroup.exists() and not processes_in(lab), timeout=60)
    if ending == "failure":
        [journal] = Path(re.search("journals are in (.+)", output)[1]).iterdir()
        assert "last words" in journal.read_text()


@pytest.mark.release
def test_the_next_lab_removes_the_cgroups_of_a_killed_keeper(lab, scratch, monkeypatch):
    host = lab.add_host("one", "10.0.0.1")
    # Only this test's labs have the longer prefix, so other labs that are just starting are safe from the shorter grace period.
    monkeypatch.setattr(hosts_cgroups, "PREFIX", f"{hosts_cgroups.PREFIX}{os.getpid()}-")
    monkeypatch.setattr(hosts_cgroups, "ABANDONED_AFTER_SECONDS", 0)
    with Lab(scratch / "running") as running, Lab(scratch / "killed") as killed:
        killed.add_host("one", "10.0.0.1")
        os.killpg(killed._keeper.pid, signal.SIGKILL)
        eventually("the end of its processes", lambda: not hosts_cgroups.is_populated(killed.cgroup))
        assert killed.cgroup.exists()
        with Lab(scratch / "next"):
            assert not killed.cgroup.exists() and running.cgroup.exists() and host.is_on


@pytest.mark.ci
@pytest.mark.parametrize("absent", ["cgroup v2", "openssh-server"])
def test_a_missing_requirement_is_named(scratch, monkeypatch, absent):
    require_hosts()
    if absent == "cgroup v2":
        (scratch / "mounts").write_text("cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\ncgroup2 /sys/fs/cgroup/unified cgroup2 ro 0 0\n")
        monkeypatch.setattr(hosts_cgroups, "MOUNT_TABLE", scratch / "mounts")
    else:
        monkeypatch.setitem(hosts.SYSTEM_FILES, str(scratch / "sshd"), absent)
    for variable, outcome in (("", SkipTest), ("1", MissingRequirement)):
        monkeypatch.setenv("KELSON_REQUIRE_ALL", variable)
        with pytest.raises(outcome, match=absent), Lab(scratch / "lab"):
            pass
    assert not (scratch / "lab").exists()


@pytest.mark.release
def test_the_command_line_keeps_a_lab_between_calls(scratch):
    require_hosts()
    variables = os.environ | {"KELSON": str(kelson())}

    def call(command, *arguments):
        words = [sys.executable, "-B", "-m", "e2e.lab.hosts_cli", command, scratch / "lab", *arguments]
        return subprocess.run(words, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)

    try:
        assert call("up", "1").stdout == "workstation 10.0.0.100\nm1 10.0.0.1\n"
        assert "already exists" in call("up", "1").stderr
        assert "Kelson Version" in call("on", "workstation", "kelson version").stdout
        assert call("power-off", "m1").returncode == 0 and "m1 is off" in call("on", "m1", "true").stderr
        assert call("move", "m1", "10.0.0.7").returncode == 0
        assert call("on", "workstation", "ssh 10.0.0.7 exit 7").returncode == 7
        assert "no host m9" in call("reboot", "m9").stderr
    finally:
        result = call("down")
    assert result.returncode == 0 and not Lab(scratch / "lab").cgroup.exists()
