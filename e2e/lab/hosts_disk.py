"""Installs the operating system of a lab's host.

A host gets its programs from an overlay of the real machine's /usr. Everything else starts empty, including /usr/local. In particular,
/etc is written here and is not a copy, so the real machine's users, keys, proxies, resolver and enabled services never reach a host.
"""

import os
import shutil
import stat
import subprocess
import uuid
from pathlib import Path

SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
DIRECTORIES = [
    *(".lab", "dev", "lab", "mnt", "opt", "proc", "run", "srv", "sys", "tmp"),
    *("etc/default", "etc/ssl/certs", "etc/sudoers.d", "etc/systemd/system/multi-user.target.wants"),
    *("home/ubuntu/.ssh", "root/.ssh", "usr/local/bin", "usr/local/sbin"),
    *("var/cache", "var/lib", "var/log/journal", "var/tmp"),
]
# The only files that come from the real /etc. They describe the programs in /usr.
COPIED_SETTINGS = ["alternatives", "debian_version", "ld.so.cache", "login.defs", "os-release", "protocols", "services", "shells", "ssl/openssl.cnf"]
# A host starts without Kelson and etcd, even if the real machine has their packages.
HIDDEN_IN_USR = [
    *(f"bin/{name}" for name in ("kelson", "kelson-move", "etcd", "etcdctl", "etcdutl")),
    "lib/systemd/system/etcd.service",
    "lib/systemd/system/kelson.service",
    "lib/sysusers.d/kelson.conf",
]
MASKED_UNITS = [
    # These would configure the kernel or the hardware, which belong to the real machine.
    *(f"systemd-{name}.service" for name in ("binfmt", "modules-load", "pstore", "random-seed", "sysctl", "timesyncd", "udev-trigger", "udevd")),
    *(f"sys-{name}.mount" for name in ("fs-fuse-connections", "kernel-config", "kernel-debug", "kernel-tracing")),
    "proc-sys-fs-binfmt_misc.automount",
    "proc-sys-fs-binfmt_misc.mount",
    "dev-hugepages.mount",
    "systemd-journald-audit.socket",
    # These only cost time.
    "getty.target",
    "ldconfig.service",
    "systemd-firstboot.service",
    "systemd-journal-catalog-update.service",
    "systemd-tmpfiles-clean.timer",
]
# multi-user.target cannot mark the end of a boot, because it waits for a member, which in turn may wait for a quorum.
BOOTED_UNIT = """[Unit]
Description=Tell the lab that this host accepts logins
After=ssh.service dbus.service systemd-logind.service systemd-user-sessions.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/bin/touch /.lab/booted
ExecStop=/bin/rm /.lab/booted
"""
# systemd-sysusers adds the distribution's other users and groups during the first boot.
SETTINGS = {
    "passwd": "root:x:0:0::/root:/bin/bash\nsshd:x:100:65534::/run/sshd:/usr/sbin/nologin\nubuntu:x:1000:1000::/home/ubuntu:/bin/bash\n",
    "shadow": "root:*:::::::\nsshd:*:::::::\nubuntu:*:::::::\n",
    "group": "root:x:0:\nubuntu:x:1000:\n",
    "nsswitch.conf": "passwd: files\ngroup: files\nshadow: files\nhosts: files dns\n",
    "resolv.conf": "",
    "sudoers": f"Defaults env_reset, use_pty, secure_path={SEARCH_PATH}\nroot ALL=(ALL:ALL) ALL\nubuntu ALL=(ALL) NOPASSWD: ALL\n@includedir /etc/sudoers.d\n",
    # pam_systemd is left out, because it would start a service manager for each of the many SSH logins.
    "pam.d/other": "auth sufficient pam_rootok.so\nauth required pam_unix.so\naccount required pam_nologin.so\n"
    "account required pam_unix.so\nsession required pam_unix.so\n",
    "ssh/sshd_config": "HostKey /etc/ssh/ssh_host_ed25519_key\nUsePAM yes\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
    "Subsystem sftp internal-sftp\n",
    # A test may put its own options in local.conf. The default key exchange takes several times as much CPU time as this one.
    "ssh/ssh_config": "Include /etc/ssh/local.conf\nKexAlgorithms curve25519-sha256\n",
    "systemd/journald.conf": "[Journal]\nStorage=persistent\nRateLimitIntervalSec=0\nReadKMsg=no\nAudit=\nSystemKeepFree=0\n",
    "systemd/system/lab-booted.service": BOOTED_UNIT,
}


def install_system(directory: Path, key: Path) -> None:
    """Replaces the disk in `directory` with a new system. The host takes its name from the directory.

    `key` is the lab's only SSH key: it is the host key, and the identity of root and ubuntu. A host therefore stays known to the others after
    it is reinstalled or gets another address.
    """
    root, upper = directory / "root", directory / "usr.upper"
    for old in filter(Path.exists, (root, upper)):
        shutil.rmtree(old)
    for path in DIRECTORIES:
        (root / path).mkdir(parents=True)
    for path, mode in (("root", 0o700), ("tmp", 0o1777), ("var/tmp", 0o1777)):
        (root / path).chmod(mode)
    for path in ("bin", "sbin", "lib", "lib64"):
        (root / path).symlink_to(f"usr/{path}")
    (root / "var/run").symlink_to("../run")
    _hide_programs(upper)
    _write_settings(root / "etc", directory.name)
    _install_key(root, key)


def _hide_programs(upper: Path) -> None:
    upper.mkdir()
    for path in HIDDEN_IN_USR:
        if os.path.lexists(f"/usr/{path}"):
            (upper / path).parent.mkdir(parents=True, exist_ok=True)
            # To overlayfs, the character device 0:0 marks a deleted file.
            os.mknod(upper / path, stat.S_IFCHR, 0)


def _write_settings(etc: Path, name: str) -> None:
    present = [path for path in COPIED_SETTINGS if Path("/etc", path).exists()]
    subprocess.run(["cp", "--archive", "--parents", "--target-directory", etc, *present], cwd="/etc", check=True)
    identity = {"hostname": f"{name}\n", "hosts": f"127.0.0.1 localhost\n127.0.1.1 {name}\n", "machine-id": f"{uuid.uuid4().hex}\n"}
    for path, text in (SETTINGS | identity).items():
        (etc / path).parent.mkdir(parents=True, exist_ok=True)
        (etc / path).write_text(text)
    (etc / "shadow").chmod(0o600)
    (etc / "sudoers").chmod(0o440)
    units = etc / "systemd/system"
    for unit in MASKED_UNITS:
        (units / unit).symlink_to("/dev/null")
    (units / "multi-user.target.wants/ssh.service").symlink_to("/lib/systemd/system/ssh.service")
    (units / "multi-user.target.wants/lab-booted.service").symlink_to("../lab-booted.service")


def _install_key(root: Path, key: Path) -> None:
    public_key = key.with_suffix(".pub").read_text()
    shutil.copy(key, root / "etc/ssh/ssh_host_ed25519_key")
    (root / "etc/ssh/ssh_known_hosts").write_text(f"* {public_key}")
    for home, owner in ((root / "root", 0), (root / "home/ubuntu", 1000)):
        shutil.copy(key, home / ".ssh/id_ed25519")
        (home / ".ssh/authorized_keys").write_text(public_key)
        for path in (home, *home.rglob("*")):
            os.chown(path, owner, owner)
