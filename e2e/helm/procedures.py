#!/usr/bin/env python3
"""Runs the procedures of docs/helm.md with Helm, kube-apiserver and kube-controller-manager, while a client writes.

    KELSON=<dynamically linked binary> [OLD_CHART=<directory> OLD_KELSON=<binary>] [JOBS=2] procedures.py [SCENARIO...]

With OLD_CHART and OLD_KELSON, the scenarios begin with that release and upgrade it. It needs root, and helm, kubectl,
kube-apiserver, kube-controller-manager, etcdctl, openssl and ip on PATH. Each scenario runs in network, mount and process
namespaces of its own, where kubelet.py starts the pods. After a failure it keeps its directory with the logs.
"""

import importlib
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import hook_log, start_control_plane
from kubelet import Kubelet, shell
from manual import BLOCKS

__all__ = ["hook_log", "start_control_plane"]

SCENARIOS = ["upgrades", "scaling", "volumes", "restores", "first_attempts"]


def run_inside(name: str) -> None:
    """Runs a scenario in the current directory, as the first process of its namespaces."""
    binary, scratch = Path(os.environ["KELSON"]), Path.cwd()
    os.environ.update(KUBECONFIG=str(scratch / "kubeconfig"), HOME=str(scratch), no_proxy="*", NO_PROXY="*")
    shell("echo nameserver 127.0.0.1 > resolv.conf; mount --bind resolv.conf /etc/resolv.conf")
    importlib.import_module(name).scenario(Kubelet(start_control_plane(binary), binary, scratch))


def passes(name: str) -> bool:
    scratch = tempfile.mkdtemp(prefix=f"kelson-helm-{name}-")
    command = ["unshare", "-nmpf", "--mount-proc", "--kill-child", sys.executable, "-uB", Path(__file__).resolve(), name]
    with subprocess.Popen(command, cwd=scratch, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        for line in process.stdout:
            print(f"{name}: {line}", end="", flush=True)
    if process.returncode:
        print(f"{name}: FAILED; the logs are in {scratch}", flush=True)
    else:
        shutil.rmtree(scratch)
    return not process.returncode


def main() -> None:
    if os.getpid() == 1:
        return run_inside(sys.argv[1])
    names = sys.argv[1:] or SCENARIOS
    if "KELSON" not in os.environ or not set(names) <= set(SCENARIOS):
        sys.exit(f"{__doc__}\nThe scenarios are {', '.join(SCENARIOS)}.")
    for variable in {"KELSON", "OLD_CHART", "OLD_KELSON"} & os.environ.keys():
        os.environ[variable] = str(Path(os.environ[variable]).resolve())
    with tempfile.NamedTemporaryFile("r") as record, ThreadPoolExecutor(int(os.environ.get("JOBS", "2"))) as pool:
        os.environ["BLOCKS_RUN"] = record.name
        if not all(list(pool.map(passes, names))):
            sys.exit(1)
        blocks_run = set(record.read().splitlines())
    if names == SCENARIOS and (missing := BLOCKS.keys() - blocks_run):
        sys.exit(f"no scenario runs these blocks of docs/helm.md: {sorted(missing)}")
    return print(f"passed: {', '.join(names)}; ran {len(blocks_run)} of the {len(BLOCKS)} command blocks of docs/helm.md")


if __name__ == "__main__":
    main()
