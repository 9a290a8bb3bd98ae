"""A lab of hosts that run the real systemd as PID 1, with journald, sshd and sudo. It needs root and cgroup v2, but no virtual machine.

    keeper                 outside the lab; removes the lab's cgroups once the lab has ended
    └─ the lab's PID 1     network, mount and PID namespaces; holds the bridge and the shared files
       ├─ hosts_boot.sh    one for each host; boots the host again when it reboots
       │  └─ systemd       network, mount, PID, UTS, IPC and cgroup namespaces of its own
       └─ ...

The lab's PID 1 only reads from a pipe that the test holds. However the test ends, even by SIGKILL, the pipe is closed and that process exits.
The kernel then kills everything in the lab, and drops the lab's mounts and network devices, which were never visible outside.

The network is 10.0.0.0/24 on a bridge without a route out. Every host accepts SSH logins from every other one, as root or as `ubuntu`, who
may use sudo. hosts_disk.py describes what is on a host's disk, and hosts_cli.py runs a lab by hand.

The hosts share the real machine's kernel, which has three consequences. They have no cgroup controllers, so `MemoryMax=` has no effect. They
can change no sysctl outside `net`. A power cut does not lose the page cache, so it cannot reveal a missing fsync. The lab protects the real
machine from accidents, but it is not a sandbox for hostile code.
"""

import hashlib
import os
import select
import shlex
import shutil
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Self

from e2e.lab import hosts_cgroups as cgroups
from e2e.lab.hosts_disk import SEARCH_PATH, install_system
from e2e.lab.tools import kelson, missing, require, require_root
from e2e.lab.waiting import eventually

BOOT_SCRIPT = Path(__file__).resolve().with_name("hosts_boot.sh")
# The lab's own address on the bridge, for a server that `Lab.command` starts.
LAB_ADDRESS = "10.0.0.254"
WORKSTATION_ADDRESS = "10.0.0.100"
# The timeout only ends a command that hangs, so it allows for a heavily loaded machine.
COMMAND_TIMEOUT_SECONDS = 600
# These capabilities act on the real machine's clock, kernel and logs, whatever the namespace.
DROPPED_CAPABILITIES = "-sys_time,-sys_module,-sys_rawio,-syslog,-audit_read,-audit_control,-wake_alarm,-mac_admin"
# The hosts see only /usr, so these files must be there. The values are Debian's packages.
SYSTEM_FILES = {
    "/usr/lib/systemd/systemd": "systemd",
    "/usr/lib/systemd/system/dbus.service": "dbus",
    "/usr/lib/systemd/system/ssh.service": "openssh-server",
    "/usr/bin/ssh": "openssh-client",
    "/usr/bin/sudo": "sudo",
}
# Arguments: the lab's cgroup, and the command that ends when the lab should end.
KEEPER = """
(
  echo 0 > "$1/init.scope/cgroup.procs"
  exec unshare --net --mount --pid --fork --mount-proc --propagation slave sh -euc "$2"
)
while [ -d "$1" ] && ! find "$1" -depth -type d -delete 2> /dev/null; do echo 1 > "$1/cgroup.kill" || exit; sleep 0.1; done
"""
# `shared` is a shared mount, so that a later `Lab.share` also reaches the hosts that are already running.
LAB_SETUP = f"""
ip link set lo up
ip link add bridge0 address 02:00:00:00:00:fe up type bridge
ip address add {LAB_ADDRESS}/24 dev bridge0
mount -n --bind shared shared
mount -n --make-private shared
mount -n --make-shared shared
echo ready
exec > /dev/null 2>&1
"""


def require_hosts() -> None:
    """Skips or fails the current test unless this machine can run a lab."""
    require_root()
    require("ip", "nsenter", "unshare", "setpriv", "pivot_root", "ssh-keygen", "journalctl")
    if absent := [package for file, package in SYSTEM_FILES.items() if not Path(file).exists()]:
        missing(f"{', '.join(absent)} (run e2e/install)")
    cgroups.hierarchy()
    if subprocess.run(["unshare", "--net", "--mount", "--pid", "--fork", "true"], stderr=subprocess.DEVNULL, check=False).returncode:
        missing("the permission to create namespaces (CAP_SYS_ADMIN)")


def require_on_hosts(*programs: str) -> None:
    """Skips or fails the current test unless the hosts have all of `programs`. Unlike `require`, this accepts only the system's packages."""
    if absent := [name for name in programs if not shutil.which(name, path="/usr/sbin:/usr/bin")]:
        missing(f"{', '.join(absent)} in /usr/bin (run e2e/install)")


def _enter(pid: int, *namespaces: str) -> list[str]:
    """Returns the start of a command line that runs a program in the PID namespace of `pid`, and in its other `namespaces`."""
    # Entering a PID namespace takes a fork. nsenter's own fork stops itself when its child is stopped, which systemd does during a shutdown.
    # It then never reaps the child, and the namespace cannot end. timeout, here without a limit, waits properly and forwards signals.
    return ["nsenter", f"--target={pid}", "--pid", *namespaces, "--no-fork", "/usr/bin/timeout", "--foreground", "0"]


class Lab:
    """A network of hosts, whose disks and journals are in `directory`. The constructor only names a lab, and `start` creates it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        self.cgroup = cgroups.hierarchy() / (cgroups.PREFIX + hashlib.sha256(bytes(self.directory)).hexdigest()[:12])
        self.journals = self.directory / "journals"
        self.hosts = {path.name: Host(self, path.name) for path in sorted(self.directory.glob("hosts/*"))}
        self._keeper: subprocess.Popen[str] | None = None
        self._shared: dict[Path, Path] = {}
        self._sharing = threading.Lock()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self, *, detached: bool = False) -> None:
        """Creates the network. The lab ends with the calling process, unless it is `detached`."""
        require_hosts()
        cgroups.remove_abandoned()
        # The hosts' system files, and the commands that run on them, inherit this mask. With a stricter one, only root could use a host.
        os.umask(0o022)
        for name in ("hosts", "journals", "shared", "staging"):
            (self.directory / name).mkdir(parents=True)
        # The changes to a host's /usr are the upper layer of an overlay, which cannot be on another overlay, such as a container's root.
        if subprocess.check_output(["stat", "--file-system", "--format=%T", self.directory], text=True).strip() == "overlayfs":
            missing("a scratch directory that is not on overlayfs (set TMPDIR)")
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f", self.directory / "key"], check=True)
        (self.cgroup / "init.scope").mkdir(parents=True)
        if not (self.cgroup / "cgroup.kill").exists():
            (self.cgroup / "init.scope").rmdir()
            self.cgroup.rmdir()
            missing("cgroup.kill (Linux 5.14 or later)")
        # The shell remains PID 1 while it waits, because it has to reap orphaned processes.
        first_process = LAB_SETUP + ("sleep infinity; exit" if detached else "cat; exit")
        self._keeper = subprocess.Popen(
            ["sh", "-c", KEEPER, "keeper", self.cgroup, first_process],
            cwd=self.directory,
            env={"PATH": SEARCH_PATH},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            # Ctrl-C must not reach the keeper, which has to outlive the test.
            start_new_session=True,
        )
        assert self._keeper.stdout
        line = self._keeper.stdout.readline()
        assert line == "ready\n", f"cannot create the lab's namespaces: {line}"

    def close(self) -> None:
        """Ends all processes of the lab, and writes each host's journal to a text file in `journals`. The disks remain."""
        cgroups.destroy(self.cgroup)
        if self._keeper:
            self._keeper.communicate()
            self._keeper = None
        for host in self.hosts.values():
            host.power_off()
            host.save_journal()

    def add_hosts(self, addresses: dict[str, str]) -> list[Host]:
        """Installs and boots one host for each name, all at the same time. An address must be in 10.0.0.0/24."""
        hosts = [Host(self, name) for name in addresses]
        for host in hosts:
            host.directory.mkdir()
            self.hosts[host.name] = host
            (host.directory / "address").write_text(addresses[host.name])
            install_system(host.directory, self.directory / "key")
            host.power_on()
        for host in hosts:
            host.wait_until_booted()
        return hosts

    def add_host(self, name: str, address: str) -> Host:
        return self.add_hosts({name: address})[0]

    def create_hosts(self, count: int) -> tuple[Host, list[Host]]:
        """Returns a workstation that has `kelson`, and `count` hosts without it: m1 at 10.0.0.1, m2 at 10.0.0.2 and so on."""
        binary = self.share(kelson())
        addresses = {"workstation": WORKSTATION_ADDRESS} | {f"m{number}": f"10.0.0.{number}" for number in range(1, count + 1)}
        workstation, *hosts = self.add_hosts(addresses)
        (workstation.root / "usr/local/bin/kelson").symlink_to(binary)
        return workstation, hosts

    def share(self, source: Path) -> Path:
        """Makes a file or a directory visible to all present and future hosts, read-only. Returns its path on the hosts.

        That path is /lab/N/NAME and not the original one, which could be in /root or /tmp, where a service or another user cannot read.
        """
        source = source.absolute()
        with self._sharing:
            if source not in self._shared:
                number = str(len(list((self.directory / "shared").iterdir())) + 1)
                staging, target = self.directory / "staging" / number, self.directory / "shared" / number / source.name
                target.parent.mkdir()
                for path in (staging, target):
                    (path.mkdir if source.is_dir() else path.touch)()
                # A remount does not propagate to the hosts, so the mount must already be read-only when it appears in `shared`.
                script = 'mount -n --bind -o ro "$1" "$2"; mount -n --make-private "$2"; mount -n --bind "$2" "$3"'
                subprocess.run(self.command("sh", "-euc", script, "share", source, staging, target), check=True)
                self._shared[source] = Path("/lab", number, source.name)
            return self._shared[source]

    def command(self, *words: str | Path) -> list[str]:
        """Returns the command line that runs a program of the real machine at LAB_ADDRESS.

        The program sees the real machine's files, starts in the lab's directory, and ends with the lab.
        """
        pid = cgroups.first_process(self.cgroup / "init.scope")
        assert pid, f"the lab in {self.directory} is not running"
        return [*_enter(pid, "--net", "--mount", "--wd"), *map(str, words)]


class Host:
    """One host of a lab. Apart from its shell it keeps no state in memory, so another process can control the same host."""

    def __init__(self, lab: Lab, name: str) -> None:
        self.lab, self.name = lab, name
        self.directory = lab.directory / "hosts" / name
        # The host's files, also while it is off. Of /usr only /usr/local is here, and /run is not. Do not follow absolute symbolic links here.
        self.root = self.directory / "root"
        self.home = self.root / "root"
        self._cgroup = lab.cgroup / f"host-{name}"
        self._shell: subprocess.Popen[str] | None = None
        self._shell_boot_id = ""
        self._shell_lock = threading.Lock()

    def __repr__(self) -> str:
        return f"Host({self.name})"

    @property
    def address(self) -> str:
        return (self.directory / "address").read_text()

    @property
    def boot_id(self) -> str:
        return (self.root / ".lab/boot_id").read_text().strip()

    @property
    def is_on(self) -> bool:
        return cgroups.is_populated(self._cgroup)

    @property
    def pid(self) -> int:
        """The process ID of the host's systemd on the real machine. During a reboot this waits for the new one."""
        self.wait_until_booted()
        pid = self._systemd()
        assert pid, f"{self.name} is shutting down"
        return pid

    def _systemd(self) -> int | None:
        return cgroups.first_process(self._cgroup / "system/init.scope")

    # Power and network

    def boot(self) -> None:
        """Cuts the power if the host is on, and boots it. Its enabled services may still be starting when this returns."""
        self.power_on()
        self.wait_until_booted()

    def power_on(self) -> None:
        """Like `boot`, but does not wait."""
        self.power_off()
        (self.root / ".lab/booted").unlink(missing_ok=True)
        self._cgroup.mkdir()
        script = 'echo 0 > "$3/cgroup.procs"; setsid --fork "$1" power "$2" "$3" "$4"'
        command = self.lab.command("sh", "-euc", script, "power", BOOT_SCRIPT, self.directory, self._cgroup, self.address)
        variables = {"PATH": SEARCH_PATH, "DROPPED_CAPABILITIES": DROPPED_CAPABILITIES}
        with (self.directory / "boot.log").open("a") as log:
            subprocess.run(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=True)

    def wait_until_booted(self) -> None:
        """Waits until the host accepts SSH logins."""

        def has_booted() -> bool:
            assert self.is_on, f"{self.name} is off. Its boot log has:\n{(self.directory / 'boot.log').read_text()[-2000:]}"
            return (self.root / ".lab/booted").exists() and self._systemd() is not None

        eventually(f"{self.name} to boot", has_booted, interval=0.05)

    def reboot(self) -> None:
        """Has systemd stop all services and reboot the host."""
        former = self.boot_id
        # The shutdown may kill systemctl before it exits.
        subprocess.run(self.command("systemctl", "reboot"), check=False)
        eventually(f"{self.name} to reboot", lambda: self.boot_id not in ("", former))
        self.wait_until_booted()

    def power_off(self) -> None:
        """Cuts the power. The host leaves the network first, so its peers do not see their connections being closed."""
        if self.is_on:
            # The cable does not exist during the first moments of a boot.
            subprocess.run(self.lab.command("ip", "link", "delete", "dev", self.name), stderr=subprocess.DEVNULL, check=False)
        cgroups.destroy(self._cgroup)
        self._close_shell()

    def unplug(self) -> None:
        """Pulls the network cable, until `plug_in` or the next boot. `run` still works."""
        subprocess.run(self.lab.command("ip", "link", "set", "dev", self.name, "down"), check=True)

    def plug_in(self) -> None:
        """Connects the network cable again."""
        subprocess.run(self.lab.command("ip", "link", "set", "dev", self.name, "up"), check=True)

    def move(self, address: str) -> None:
        """Cuts the power, and boots the same disk at another address."""
        self.power_off()
        (self.directory / "address").write_text(address)
        self.boot()

    def reinstall(self) -> None:
        """Cuts the power, and boots a new system without Kelson or its data."""
        self.power_off()
        self.save_journal()
        install_system(self.directory, self.lab.directory / "key")
        self.boot()

    # Commands and files

    def command(self, *words: str | Path, user: str = "root") -> list[str]:
        """Returns the command line that runs `words` on the host, in the home directory of `user`. `words` may start with NAME=VALUE."""
        home = "/root" if user == "root" else f"/home/{user}"
        enter = _enter(self.pid, "--net", "--mount", "--uts", "--ipc", "--cgroup")
        become = ["/usr/bin/setpriv", f"--bounding-set={DROPPED_CAPABILITIES}", f"--reuid={user}", f"--regid={user}", "--init-groups"]
        variables = [f"HOME={home}", f"USER={user}", f"PATH={SEARCH_PATH}"]
        return [*enter, *become, "/usr/bin/env", "-i", "-C", home, *variables, *map(str, words)]

    def network_command(self, *words: str | Path) -> list[str]:
        """Returns the command line that runs a program of the real machine in the host's network. The program ends with the host."""
        return [*_enter(self.pid, "--net"), *map(str, words)]

    def run(self, script: str) -> str:
        """Runs `script` as root with `sh -eu`, and returns its standard output and standard error. The script must succeed.

        The shell is persistent: variables, the working directory and background jobs remain until a script fails or the host reboots.
        """
        return self._source(script, "{}; echo 0")[1]

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs `script` in a subshell of the persistent shell, up to its first failure. Returns its exit status and its output."""
        return self._source(script, "set +e; (set -e; {}); echo $?; set -e")

    def _source(self, script: str, wrapper: str) -> tuple[int, str]:
        with self._shell_lock:
            shell = self._open_shell()
            assert shell.stdin and shell.stdout
            output = self.root / ".lab/output"
            # A background job of an earlier script may still be writing to the previous file.
            output.unlink(missing_ok=True)
            output.touch()
            (self.root / ".lab/script").write_text(script)
            print(wrapper.format(". /.lab/script < /dev/null >> /.lab/output 2>&1"), file=shell.stdin, flush=True)
            # A background job can keep the pipe open after the shell has failed, so this also waits for the shell's exit.
            answer = select.poll()
            answer.register(shell.stdout, select.POLLIN)
            deadline = time.monotonic() + COMMAND_TIMEOUT_SECONDS
            while not answer.poll(100) and shell.poll() is None and time.monotonic() < deadline:
                pass
            status = shell.stdout.readline() if answer.poll(0) else ""
            ready = answer.poll(0) or shell.poll() is not None
            text = output.read_text(errors="replace")
            if status:
                return int(status), text
            if not ready:
                subprocess.run(self.command("ps", "axf", "-o", "pid,stat,etime,wchan:16,args", "--cols", "160"), check=False)
            self._close_shell()
            raise AssertionError(f"this script {'failed' if ready else 'hangs'} on {self.name}:\n{script}\n{text[-4000:]}")

    def _open_shell(self) -> subprocess.Popen[str]:
        self.wait_until_booted()
        if not self._shell or self._shell.poll() is not None or self._shell_boot_id != self.boot_id:
            self._close_shell()
            # In a session of its own, the shell has no terminal on which ssh or sudo could prompt.
            self._shell = subprocess.Popen(self.command("sh", "-eu"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True)
            self._shell_boot_id = self.boot_id
        return self._shell

    def _close_shell(self) -> None:
        if shell := self._shell:
            self._shell = None
            assert shell.stdin and shell.stdout
            with suppress(BrokenPipeError):
                shell.stdin.close()
            shell.stdout.close()
            # A shell that hangs ends with its host.
            with suppress(subprocess.TimeoutExpired):
                shell.wait(1)

    def write(self, path: str | Path, content: str | bytes, mode: int = 0o644) -> None:
        """Writes a file on the host, and creates its directory. Unlike a write below `root`, this also works in /usr and /run."""
        data = content.encode() if isinstance(content, str) else content
        subprocess.run(self.command("install", "-D", f"--mode={mode:o}", "/dev/stdin", path), input=data, check=True)

    def install(self, source: Path, path: str | Path) -> None:
        """Copies a program of the real machine to `path` on the host."""
        subprocess.run(self.command("install", "-D", self.lab.share(source), path), check=True)

    def journal(self, unit: str) -> str:
        """Returns the messages of `unit` from all boots, with systemd's own messages about that unit."""
        return self.run(f"journalctl --sync; journalctl --quiet --all --output=cat --unit={shlex.quote(unit)}")

    def save_journal(self) -> None:
        """Writes the whole journal as text to the lab's `journals`. Each installation of the host has a file of its own."""
        # If the test was interrupted during the installation, there is no journal yet.
        for directory in self.root.glob("var/log/journal/*"):
            with (self.lab.journals / f"{self.name}-{directory.name[:6]}.log").open("w") as file:
                command = ["journalctl", f"--directory={directory}", "--all", "--output=short-precise"]
                subprocess.run(command, stdout=file, stderr=file, check=False)

    # The member

    def unit_property(self, name: str, unit: str = "kelson") -> str:
        return self.run(f"systemctl show --property={name} --value {shlex.quote(unit)}").strip()

    def member_pid(self) -> int:
        """Returns the process ID of the member as the host sees it, or 0 if the member does not run."""
        return int(self.unit_property("MainPID"))

    def signal_member(self, name: str) -> None:
        if pid := self.member_pid():
            self.run(f"kill -{name} {pid}")

    def freeze(self) -> None:
        """Suspends the member. Its service stays active, and SSH still works."""
        self.signal_member("STOP")

    def thaw(self) -> None:
        """Resumes the member."""
        self.signal_member("CONT")

    def lose_disk(self) -> None:
        """Kills the member, and leaves the host with a stopped service and an empty /var/lib/kelson."""
        self.signal_member("KILL")
        self.run("systemctl stop kelson; rm -r /var/lib/kelson; mkdir /var/lib/kelson")
