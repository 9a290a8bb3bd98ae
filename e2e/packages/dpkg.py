"""Runs the real dpkg on a host of the lab."""

import subprocess
from pathlib import Path

from e2e.lab import tools
from e2e.lab.hosts import Host

# The packages that those of Kelson and etcd depend on. A host has their files through the real machine's /usr.
DEPENDENCIES = ("adduser", "init-system-helpers", "libc6", "libgcc-s1", "passwd")
STANZA = "".join(f"{field}: ${{{field}}}\n" for field in ("Package", "Status", "Version", "Architecture")) + "Maintainer: none\nDescription: none\n\n"


def create_database(host: Host) -> None:
    """Gives dpkg a database that lists the dependencies as installed, unless the host already has a database."""
    database = host.root / "var/lib/dpkg"
    if database.exists():
        return
    tools.require("dpkg", "adduser")
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    stanzas = subprocess.check_output(["dpkg-query", "--show", f"--showformat={STANZA}", *DEPENDENCIES], text=True).split("\n\n")
    (database / "info").mkdir(parents=True)
    (database / "status").write_text("".join(f"{stanza}\n\n" for stanza in stanzas if f"Architecture: {architecture}\n" in stanza or "Architecture: all\n" in stanza))
    for name in DEPENDENCIES:
        (database / f"info/{name}.list").touch()
    # Container images have this file, which keeps packages from starting their services. A server does not.
    host.run("rm -f /usr/sbin/policy-rc.d")


def install(host: Host, package: Path, flags: str = "--install") -> str:
    """Runs dpkg on a package file of the real machine, and returns the output. There is no terminal, so any question is a failure."""
    create_database(host)
    # The hosts share one disk with all other tests, where dpkg's many fsyncs would be slow.
    return host.run(f"dpkg --force-unsafe-io {flags} {host.lab.share(package)}")


def debians_etcd() -> Path:
    """Returns the distribution's etcd-server package."""
    found = max((tools.TOOLS / "debian").glob("etcd-server_*.deb"), default=None)
    return found or tools.missing("Debian's etcd-server package (run e2e/migration/download-debians-etcd)")
