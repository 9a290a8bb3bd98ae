"""A virtual machine under QEMU's software emulation. It has no network device, so nothing in it can reach another host."""

import base64
import select
import shutil
import subprocess
import time
from pathlib import Path

from e2e.lab.waiting import eventually

# Emulation is about twenty times slower than the machine. The limit only ends a job that hangs.
JOB_SECONDS = 1200
RETRY_SECONDS = 600
# Without address randomization, QEMU can reuse the code that it has translated for a program.
KERNEL_FLAGS = "root=/dev/vda rw console=ttyS0 quiet norandmaps nokaslr mitigations=off audit=0 apparmor=0 nowatchdog tsc=reliable"


class ScriptFailed(AssertionError):
    """A script has exited with an error, and the guest still responds."""


class Guest:
    """A machine whose disk is a new layer over the base disk. `/input` has the given files, and `/dev/vdc` is the base disk."""

    def __init__(self, base: Path, name: str, files: dict[str, Path]) -> None:
        self.base, self.directory = base, base / name
        shutil.rmtree(self.directory, ignore_errors=True)
        (self.directory / "input").mkdir(parents=True)
        for file_name, source in files.items():
            shutil.copy(source, self.directory / "input" / file_name)
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", "input", "input.raw", "2G"], cwd=self.directory, check=True)
        layer = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", "../debian.raw", "disk.qcow2"]
        subprocess.run(layer, cwd=self.directory, check=True)
        self.qemu: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        command = ["qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", "3G", "-nodefaults", "-nic", "none", "-no-reboot"]
        command += ["-display", "none", "-serial", "file:console.log", "-device", "virtio-rng-pci"]
        command += ["-kernel", "../vmlinuz", "-initrd", "../initrd.img", "-append", KERNEL_FLAGS]
        for drive in ("disk.qcow2", "input.raw,format=raw,readonly=on", "../debian.raw,format=raw,readonly=on"):
            command += ["-drive", f"if=virtio,file={drive}"]
        command += ["-chardev", "stdio,id=jobs,signal=off", "-device", "virtio-serial", "-device", "virtserialport,chardev=jobs,name=jobs"]
        self.qemu = subprocess.Popen(command, cwd=self.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._next_line("the boot") == b"ready\n"

    def reboot(self) -> None:
        """Shuts down in order, and boots again."""
        self.run("systemd-run --quiet --on-active=1 systemctl reboot")
        self.qemu.wait(JOB_SECONDS)
        self.boot()

    def cut_power(self) -> None:
        """Loses the guest's page cache. What has reached the virtual disk stays, whether it was flushed or not."""
        if self.qemu:
            self.qemu.kill()
            self.qemu.wait()

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs `script` as root, up to its first failure. Returns its exit status and its output."""
        self.qemu.stdin.write(base64.b64encode(script.encode()) + b"\n")
        self.qemu.stdin.flush()
        status, _, encoded = self._next_line(script).partition(b" ")
        output = base64.b64decode(encoded).decode(errors="replace")
        with (self.directory / "jobs.log").open("a") as log:
            print(f"--- {time.strftime('%T')}, status {int(status)}\n{script}\n>>>\n{output}", file=log)
        return int(status), output

    def run(self, script: str) -> str:
        """Runs `script`, which must succeed, and returns its output."""
        status, output = self.attempt(script)
        if status != 0:
            raise ScriptFailed(f"this failed with status {status}:\n{script}\n{output}")
        return output

    def eventually(self, script: str) -> str:
        """Repeats `script` until it succeeds, and returns its output."""
        return eventually(f"the success of this: {script}", lambda: [self.run(script)], RETRY_SECONDS, interval=3, tolerate=ScriptFailed)[0]

    def _next_line(self, waited_for: str) -> bytes:
        has_line = select.select([self.qemu.stdout], [], [], JOB_SECONDS)[0]
        line = self.qemu.stdout.readline() if has_line else b""
        assert line, f"the guest has not finished this; see {self.directory}/console.log:\n{waited_for}"
        return line
