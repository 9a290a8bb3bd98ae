"""A Debian guest under QEMU, for the tests that need a kernel of their own or Docker.

The tests take the package and the image from KELSON_DIST, or else from target/dist, where `cargo xtask dist` writes them. The base disk is built
once, in target/guest. After a failure, `target/guest/TEST/jobs.log` has every command with its output.
"""

import os
import shutil
from pathlib import Path

import pytest

from e2e.conftest import FAILED
from e2e.guest import disk
from e2e.guest.guest import Guest
from e2e.lab import tools

DIRECTORY = tools.ROOT / "target/guest"
PACKAGES = Path(os.environ.get("KELSON_DIST") or tools.ROOT / "target/dist").resolve()
# The guest's own journal, and that of each container.
JOURNALS = """journalctl --merge --no-pager --lines 60
for PLACE in /srv/machine-*/changes/var/log/journal; do journalctl --directory "$PLACE" --unit kelson --no-pager --lines 40 || true; done"""


def newest_package(pattern):
    found = max(PACKAGES.glob(pattern), key=lambda path: path.stat().st_mtime, default=None)
    return found or tools.missing(f"{PACKAGES / pattern} (run `cargo xtask dist --arch amd64`)")


@pytest.fixture
def guest(request):
    """A booted guest with a new disk."""
    tools.require_root()
    tools.require("debootstrap", "mke2fs", "qemu-img", "qemu-system-x86_64")
    files = {
        "kelson.deb": newest_package("kelson_*_amd64.deb"),
        "kelson.oci.tar": newest_package("kelson-*-linux-amd64.oci.tar"),
        "compose.yaml": tools.ROOT / "deploy/docker/compose.yaml",
        "etcdctl": tools.program("etcdctl"),
    }
    disk.build(DIRECTORY)
    guest = Guest(DIRECTORY, request.node.name, files)
    try:
        guest.boot()
        yield guest
        has_failed = request.node.stash.get(FAILED, False)
        if has_failed and guest.qemu.poll() is None:
            print(guest.attempt(JOURNALS)[1])
    finally:
        guest.cut_power()
    if has_failed:
        print(f"The guest's disk and logs are in {guest.directory}")
    else:
        shutil.rmtree(guest.directory)
