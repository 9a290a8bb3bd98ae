#!/usr/bin/env python3
"""Runs the Debian package and the container image on a real Debian, under systemd and Docker, in a QEMU guest.

    procedures.py [move] [adopt] [production] [cluster] [compose]

Without a name it runs all parts, each on a new guest. It needs root, debootstrap, mke2fs and QEMU. It takes the packages from
KELSON_DIST (target/dist, where `cargo xtask dist` writes them), and etcdctl and minio from KELSON_ETCD_DIR (target/peers).
The part `cluster` also needs KELSON_RELEASED, a binary of the last release, and is skipped without it.
The base disk is built once, in target/guest. After a failure, `target/guest/PART/jobs.log` has every command with its output.
"""

import os
import shutil
import sys
import time
from pathlib import Path

import adopt
import cluster
import compose
import disk
import move
import production
from guest import Guest
from pages import ROOT

PARTS = {"move": move.run, "adopt": adopt.run, "production": production.run, "cluster": cluster.run, "compose": compose.run}
DIRECTORY = ROOT / "target/guest"
# The guest's own journal, and that of each container.
JOURNALS = """journalctl --merge --no-pager --lines 60
for PLACE in /srv/machine-*/changes/var/log/journal; do journalctl --directory "$PLACE" --unit kelson --no-pager --lines 40 || true; done"""


def input_files() -> dict[str, Path]:
    packages = Path(os.environ.get("KELSON_DIST", ROOT / "target/dist"))
    tools = Path(os.environ.get("KELSON_ETCD_DIR", ROOT / "target/peers"))

    def newest(pattern: str) -> Path:
        return max(packages.glob(pattern), key=lambda path: path.stat().st_mtime)

    return {
        "kelson.deb": newest("kelson_*_amd64.deb"),
        "kelson.oci.tar": newest("kelson-*-linux-amd64.oci.tar"),
        "compose.yaml": ROOT / "deploy/docker/compose.yaml",
        "etcdctl": tools / "etcdctl",
        "minio": tools / "minio",
    }


def main() -> None:
    names = sys.argv[1:] or list(PARTS)
    if not set(names) <= set(PARTS):
        sys.exit(__doc__)
    files = input_files()
    if "KELSON_RELEASED" in os.environ:
        files["kelson-released"] = Path(os.environ["KELSON_RELEASED"])
    elif "cluster" in names:
        print("cluster: skipped, because KELSON_RELEASED is not set")
        names.remove("cluster")
    disk.build(DIRECTORY)
    for name in names:
        start, guest = time.monotonic(), Guest(DIRECTORY, name, files)
        try:
            guest.boot()
            PARTS[name](guest)
        except AssertionError:
            if guest.qemu.poll() is None:
                print(guest.attempt(JOURNALS)[1], file=sys.stderr)
            raise
        finally:
            guest.cut_power()
        shutil.rmtree(guest.directory)
        print(f"{name}: ok, {time.monotonic() - start:.0f} s", flush=True)


if __name__ == "__main__":
    main()
