#!/usr/bin/env python3
"""A lab of machines with a real sshd and sudo, and a stand-in for systemd. It needs root, ip, sshd and sudo.

    KELSON=<binary> lab.py up DIRECTORY COUNT    starts a workstation, and the bare machines m1 to mCOUNT at 10.0.0.1 and so on
    lab.py on DIRECTORY NAME [SCRIPT]            runs SCRIPT or a shell as root on a machine, or on `workstation`
    lab.py ACTION DIRECTORY NAME                 power-off, boot, freeze, thaw, lose-disk or reinstall
    lab.py move DIRECTORY NAME ADDRESS           boots the machine's disk at another address in 10.0.0.0/24
    lab.py down DIRECTORY                        ends all of the lab's processes

The workstation has `kelson`, and logs in to each machine as root, or as `ubuntu`, who may use sudo. Every machine has network,
mount and process namespaces of its own, so its sshd, its users and its sudoers exist nowhere else. Tests import this file.
"""

import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# It only ends a test that hangs, so it is generous.
TIMEOUT_SECONDS = 600
SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
NAMESPACES = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
# The first process of a namespace, which reaps the orphans.
INIT = "while :; do sleep 3600 & wait; done"
PRIVATE = ["etc", "var/lib", "var/log", "usr/local/bin", "home", "srv"]
# What a machine takes from the real /etc. It gets no user, key or resolver from there.
SHARED_SETTINGS = ["alternatives", "ld.so.cache", "login.defs", "ssl/openssl.cnf"]
SETTINGS = {
    "passwd": "root:*:0:0::/home/root:/bin/sh\nsshd:*:100:100::/run/sshd:/bin/false\nubuntu:*:1000:1000::/home/ubuntu:/bin/sh\n",
    "group": "root:x:0:\nsshd:x:100:\nubuntu:x:1000:\n",
    "hosts": f"127.0.0.1 localhost {os.uname().nodename}\n",
    "sudoers": f"Defaults !fqdn, secure_path={SEARCH_PATH}\nubuntu ALL=(ALL) NOPASSWD: ALL\n",
    "pam.d/other": "".join(f"{kind} required pam_permit.so\n" for kind in ("auth", "account", "session")),
    "ssh/sshd_config": "HostKey /etc/ssh/key\nAuthorizedKeysFile /etc/ssh/key.pub\nStrictModes no\nPasswordAuthentication no\n",
    "ssh/ssh_config": "Include /etc/ssh/local.conf\nIdentityFile /etc/ssh/key\nKexAlgorithms curve25519-sha256\n",
}


def shell(script: str) -> None:
    subprocess.run(["sh", "-euc", script], check=True)


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.3)


def hide_etcdctl(directory: Path) -> None:
    """Makes `etcdctl` fail while `directory` is first on PATH, because no procedure may need it."""
    (directory / "etcdctl").write_text("#!/bin/sh\necho 'etcdctl: not found' >&2\nexit 127\n")
    (directory / "etcdctl").chmod(0o755)


def start_namespaces(script: str) -> int:
    """Runs `script` in new namespaces, which then stay. Returns the pid of their first process."""
    command = [*NAMESPACES, "sh", "-euc", f"{script}\necho; exec > /dev/null 2>&1; {INIT}"]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)
    assert (line := process.stdout.readline()) == b"\n", line
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())


class Machine:
    """A machine whose disk is a subdirectory of the current one. It has a lasting shell for `run` and `attempt`."""

    def __init__(self, name: str) -> None:
        self.name, self.root, self.shell = name, Path(name).resolve(), None
        self.home = self.root / "home/root"

    @classmethod
    def create(cls, name: str, address: str) -> "Machine":
        machine = cls(name)
        machine.root.mkdir()
        (machine.root / "address").write_text(address)
        machine.reinstall()
        return machine

    @property
    def address(self) -> str:
        return (self.root / "address").read_text()

    def reinstall(self) -> None:
        """Gives it a new system without Kelson, and boots it."""
        self.power_off()
        for directory in PRIVATE:
            shutil.rmtree(self.root / directory, ignore_errors=True)
        for directory in [*PRIVATE, "home/root", "home/ubuntu", "etc/ssl/certs", "etc/systemd/system", "etc/pam.d", "etc/ssh"]:
            (self.root / directory).mkdir(parents=True)
        etc, programs = self.root / "etc", self.root / "usr/local/bin"
        shell("; ".join(f"[ ! -e /etc/{path} ] || cp -a /etc/{path} {etc}/{path}" for path in SHARED_SETTINGS))
        for path, text in (SETTINGS | {"machine-id": f"{uuid.uuid4().hex}\n"}).items():
            (etc / path).write_text(text)
        (etc / "sudoers").chmod(0o440)
        # One key serves as every machine's host key, and as the workstation's identity.
        shell(f"cp -p key key.pub {etc}/ssh; echo \"* $(cat key.pub)\" > {etc}/ssh/ssh_known_hosts")
        # The supervisor needs the interpreter, which may be in the directory that is replaced.
        for interpreter in Path("/usr/local/bin").glob("python*"):
            shutil.copy(interpreter, programs, follow_symlinks=False)
        for program in ("systemctl", "journalctl"):
            shutil.copyfile(HERE / "systemctl.sh", programs / program)
            (programs / program).chmod(0o755)
        hide_etcdctl(programs)
        self.boot()

    def boot(self) -> None:
        """Starts its sshd, and the services that are enabled."""
        self.power_off()
        shutil.rmtree(self.root / "run", ignore_errors=True)
        (self.root / "run/sshd").mkdir(parents=True)
        supervise = self.root / "run/supervise"
        supervise.write_text(f"#!/bin/sh\nexec {sys.executable} -BS {HERE / 'supervise.py'} $1\n")
        supervise.chmod(0o755)
        (self.root / "run/boot_id").write_text(f"{uuid.uuid4()}\n")
        mounts = {path: f"/{path}" for path in [*PRIVATE, "run"]} | {"run/boot_id": "/proc/sys/kernel/random/boot_id"}
        pid = start_namespaces("; ".join(f"mount -n --bind {self.root / path} {target}" for path, target in mounts.items()))
        (self.root / "pid").write_text(str(pid))
        # A fixed hardware address spares the others the wait for their ARP entries to expire.
        hardware = "02:00:" + ":".join(f"{int(part):02x}" for part in self.address.split("."))
        shell(f"ip link add {self.name} type veth peer name eth0 address {hardware} netns {pid}; ip link set {self.name} master bridge0 up")
        script = f"""ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up; /usr/sbin/sshd
            systemctl boot"""
        subprocess.run(self.command("sh", "-euc", script), check=True)

    def move(self, address: str) -> None:
        """Boots its disk at another address."""
        self.power_off()
        (self.root / "address").write_text(address)
        self.boot()

    def power_off(self) -> None:
        """Kills all of its processes, and takes it off the network."""
        if (pid := self.root / "pid").exists():
            shell(f"ip link delete {self.name}")
            init = Path("/proc", pid.read_text())
            os.kill(int(init.name), signal.SIGKILL)
            eventually(f"the end of {self.name}", lambda: not init.exists())
            pid.unlink()
        self.shell = None

    def member_pid(self) -> int:
        """Returns the pid of its member as the machine sees it, or 0."""
        return int(self.run("systemctl show --property=MainPID kelson | sed -n s/MainPID=//p"))

    def freeze(self) -> None:
        """Suspends its member. The service stays active, and ssh works."""
        self.signal_member("STOP")

    def thaw(self) -> None:
        self.signal_member("CONT")

    def lose_disk(self) -> None:
        """Kills its member, and leaves it with an empty /var/lib/kelson and a stopped service."""
        self.signal_member("KILL")
        self.run("systemctl stop kelson; rm -r /var/lib/kelson; mkdir /var/lib/kelson")

    def signal_member(self, name: str) -> None:
        if pid := self.member_pid():
            self.run(f"kill -{name} {pid}")

    def command(self, *words: str) -> list[str]:
        """Returns the command line that runs `words` on it as root."""
        enter = ["nsenter", "--target", (self.root / "pid").read_text(), "--net", "--mount", "--pid"]
        return [*enter, "env", "-i", "-C", "/home/root", "HOME=/home/root", f"PATH={SEARCH_PATH}", *words]

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs `script` in a subshell, up to its first failure. Returns its exit status and its output."""
        return self._source(script, "set +e; (set -e; {}); echo $?; set -e")

    def run(self, script: str) -> str:
        """Runs `script`, which must succeed, and returns its output. Its variables and its directory last."""
        return self._source(script, "{}; echo 0")[1]

    def _source(self, script: str, wrapper: str) -> tuple[int, str]:
        # `systemctl reboot` ends the shell.
        if not self.shell or self.shell.poll() is not None:
            self.shell = subprocess.Popen(self.command("sh", "-eu"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        (self.root / "run/script").write_text(script)
        print(wrapper.format(". /run/script < /dev/null > /run/output 2>&1"), file=self.shell.stdin, flush=True)
        has_ended = select.select([self.shell.stdout], [], [], TIMEOUT_SECONDS)[0]
        status, output = has_ended and self.shell.stdout.readline(), (self.root / "run/output").read_text()
        if not has_ended:
            subprocess.run(["ps", "axf", "-o", "pid,stat,etime,wchan:16,args", "--cols", "160"], check=False)
        assert status, f"this {'failed' if has_ended else 'hangs'} on {self.name}:\n{script}\n{output[-4000:]}"
        return int(status), output


def create_lab(count: int) -> tuple[Machine, list[Machine]]:
    """Creates the network in the current namespace, the workstation, and `count` machines. Returns the latter two."""
    shell("ip link set lo up; ip link add bridge0 up type bridge; ssh-keygen -q -t ed25519 -N '' -C lab -f key")
    workstation = Machine.create("workstation", "10.0.0.100")
    (workstation.root / "usr/local/bin/kelson").symlink_to(os.environ["KELSON"])
    return workstation, [Machine.create(f"m{number}", f"10.0.0.{number}") for number in range(1, count + 1)]


def run_isolated(*arguments: str) -> bool:
    """Runs the calling script again, in namespaces and a directory of its own. Returns whether it has succeeded."""
    scratch = tempfile.mkdtemp(prefix="kelson-lab-")
    variables = {name: str(Path(value).resolve()) for name, value in os.environ.items() if name.startswith(("KELSON", "KUBE_")) and Path(value).exists()}
    command = [*NAMESPACES, sys.executable, "-uB", Path(sys.argv[0]).resolve(), *arguments]
    if subprocess.run(command, cwd=scratch, env=variables | {"PATH": os.environ["PATH"]}, check=False).returncode:
        print(f"FAILED: {shlex.join(arguments)}; m1/run/journal and the other logs are in {scratch}", file=sys.stderr)
        return False
    shutil.rmtree(scratch)
    return True


def main() -> None:
    match sys.argv[1:]:
        case ["inside", "up", count]:
            create_lab(int(count))
        case ["inside", "on", name, *script]:
            os.execvp("nsenter", Machine(name).command(*(["sh", "-c", *script] if script else ["sh"])))
        case ["inside", "power-off" | "boot" | "freeze" | "thaw" | "lose-disk" | "reinstall" as action, name]:
            getattr(Machine(name), action.replace("-", "_"))()
        case ["inside", "move", name, address]:
            Machine(name).move(address)
        case ["down", directory]:
            os.kill(int(Path(directory, "pid").read_text()), signal.SIGKILL)
            Path(directory, "pid").unlink()
        case [action, directory, *rest] if action != "inside" and rest:
            root = Path(directory).resolve()
            if action == "up":
                os.environ["KELSON"] = str(Path(os.environ["KELSON"]).resolve())
                root.mkdir()
                (root / "pid").write_text(str(start_namespaces("true")))
            enter = ["nsenter", "--target", (root / "pid").read_text(), "--net", "--mount", "--pid", "env", "-C", root]
            os.execvp("nsenter", [*enter, sys.executable, "-B", HERE / "lab.py", "inside", action, *rest])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
