"""A stand-in for the kubelet on a machine of lab.py, which runs the static pod etcd.yaml without a container.

An image is a directory in /var/lib/images with a program `etcd`. As the kubelet does, it stops a pod whose manifest has changed with
SIGTERM, waits up to 30 s for its exit, and restarts a container that exits.
"""

import re
import subprocess
import time
from pathlib import Path

MANIFEST = Path("/etc/kubernetes/manifests/etcd.yaml")
LOG = Path("/var/log/pods/kube-system_etcd-lab/etcd/0.log")
GRACE_SECONDS = 30
RESTART_SECONDS = 2
POLL_SECONDS = 0.1


def manifest() -> str:
    try:
        return MANIFEST.read_text()
    except FileNotFoundError:
        return ""


def run_container(text: str) -> None:
    """Runs the container of the manifest `text` until it exits, or until that manifest changes."""
    program = Path("/var/lib/images", re.search(r"image: (\S+)", text)[1].replace("/", "_"), "etcd")
    if not program.exists():
        return
    with LOG.open("a") as log:
        process = subprocess.Popen(["etcd", *re.findall(r"^ *- (--\S+)$", text, re.MULTILINE)], executable=program, cwd="/", env={}, stderr=log)
    while process.poll() is None and manifest() == text:
        time.sleep(POLL_SECONDS)
    process.terminate()
    try:
        process.wait(GRACE_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def main() -> None:
    Path("/proc/self/comm").write_text("kubelet")
    LOG.parent.mkdir(parents=True, exist_ok=True)
    while True:
        if text := manifest():
            run_container(text)
        restart = time.monotonic() + RESTART_SECONDS
        while manifest() == text and time.monotonic() < restart:
            time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    main()
