"""Builds the guest's disk: Debian 13 with systemd and Docker."""

import os
import shutil
import subprocess
from pathlib import Path

RELEASE = "trixie"
PACKAGES = "linux-image-cloud-amd64 systemd-container docker.io docker-cli docker-compose iptables apparmor openssl age curl adduser"
# The kernel for clouds has no 9P, so the host's files arrive on a second disk. Jobs arrive through a serial port.
JOB_RUNNER = """#!/bin/bash
mkdir -p /input && mount -o ro /dev/vdb /input
until [ -e /dev/virtio-ports/jobs ]; do sleep 1; done
exec 3<> /dev/virtio-ports/jobs
echo ready >&3
while read -r encoded <&3; do
  base64 -d <<< "$encoded" > /run/job
  bash -e /run/job < /dev/null > /run/job.log 2>&1 3>&-
  echo "$? $(tail -c 100000 /run/job.log | base64 -w 0)" >&3
done
"""
JOB_UNIT = """[Unit]
ConditionVirtualization=!container
[Service]
User=root
WorkingDirectory=/root
ExecStart=/usr/local/sbin/run-jobs
[Install]
WantedBy=multi-user.target
"""


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, env=os.environ | {"DEBIAN_FRONTEND": "noninteractive"})


def mirror() -> list[str]:
    """Returns DEBIAN_MIRROR, or else the mirror that this machine's apt uses. Without either, debootstrap uses its default."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    return (os.environ.get("DEBIAN_MIRROR") or subprocess.check_output(query, text=True)).split()[:1]


def install_debian(root: Path) -> None:
    base = "--include=systemd-sysv,udev,dbus,kmod,iproute2,procps,ca-certificates"
    run("debootstrap", "--variant=minbase", base, RELEASE, root, *mirror())
    # The chroot reaches the mirror as this machine does.
    shutil.copy("/etc/hosts", root / "etc/hosts")
    validity = subprocess.check_output(["apt-config", "dump", "Acquire::Check-Valid-Until", "Acquire::Check-Date"])
    (root / "etc/apt/apt.conf.d/validity").write_bytes(validity)
    no_services = root / "usr/sbin/policy-rc.d"
    no_services.write_text("#!/bin/sh\nexit 101\n")
    no_services.chmod(0o755)
    # With /proc read-only, no package can change this machine's kernel settings.
    script = f"""mount -t proc -o ro proc /proc
        apt-get update
        apt-get install --yes --no-install-recommends -o Dpkg::Options::=--force-unsafe-io zstd {PACKAGES}
        apt-get clean"""
    run("unshare", "--mount", "--pid", "--fork", "chroot", root, "sh", "-ec", script)
    no_services.unlink()


def configure(root: Path) -> None:
    files = {
        "etc/hostname": "guest\n",
        "etc/hosts": "127.0.0.1 localhost guest\n",
        "etc/fstab": "",
        "etc/resolv.conf": "",
        "etc/apt/sources.list": "",
        "etc/systemd/system/run-jobs.service": JOB_UNIT,
        "usr/local/sbin/run-jobs": JOB_RUNNER,
    }
    for name, text in files.items():
        (root / name).unlink(missing_ok=True)
        (root / name).write_text(text)
    (root / "usr/local/sbin/run-jobs").chmod(0o755)
    run("chroot", root, "systemctl", "enable", "run-jobs")
    # Under emulation, each service that no test needs costs seconds of every boot.
    run("chroot", root, "systemctl", "disable", "docker.service", "docker.socket", "containerd", "apt-daily.timer", "apt-daily-upgrade.timer")
    unused = ["getty.target", "serial-getty@ttyS0", "console-getty", "systemd-logind", "e2scrub_reap", "ldconfig", "apparmor"]
    run("chroot", root, "systemctl", "mask", *unused)


def build(directory: Path) -> None:
    """Writes `debian.raw`, `vmlinuz` and `initrd.img` to `directory`, unless they are there."""
    if (directory / "debian.raw").exists():
        return
    root = directory / "root"
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    install_debian(root)
    configure(root)
    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(root / name, directory / name)
    run("mke2fs", "-q", "-F", "-t", "ext4", "-d", root, directory / "debian.new", "16G")
    (directory / "debian.new").rename(directory / "debian.raw")
    shutil.rmtree(root)
