#!/usr/bin/env python3
"""Measures how long three members take to serve after a move from etcd, with shadows' copies and without.

etcd is filled with values of 1 KiB. Both moves start from the same stopped directories. Everything listens on loopback.
"""

import argparse
import json
import os
import socket
import subprocess
import tempfile
import time
from pathlib import Path

MIB = 1 << 20
NAMES = ["a", "b", "c"]


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def memory_mib(pid: int, field: str) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) // 1024


def wait_for(process: subprocess.Popen[bytes], log: str, text: str) -> None:
    while text not in Path(log).read_text():
        if process.poll() is not None:
            raise SystemExit(Path(log).read_text())
        time.sleep(0.02)


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.clients = {name: f"http://127.0.0.1:{free_port()}" for name in NAMES}
        self.peers = {name: f"http://127.0.0.1:{free_port()}" for name in NAMES}
        self.started: list[subprocess.Popen[bytes]] = []

    def spawn(self, log: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with open(log, "w") as file:
            self.started.append(subprocess.Popen(command, stdout=file, stderr=file))
        return self.started[-1]

    def start(self, program: Path, has_shadows: bool = False) -> dict[str, subprocess.Popen[bytes]]:
        """Starts all members, and prints the seconds until each of them serves."""
        cluster = ",".join(f"{name}={url}" for name, url in self.peers.items())
        os.sync()
        began, members = time.monotonic(), {}
        for name in NAMES:
            client, peer = self.clients[name], self.peers[name]
            flags = [f"--name={name}", f"--data-dir={name}", f"--quota-backend-bytes={8 << 30}"]
            flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
            flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
            flags += [f"--shadow-dir={name}.shadow"] if has_shadows else []
            members[name] = self.spawn(f"{name}.log", program, f"--initial-cluster={cluster}", *flags)
        for name, process in members.items():
            wait_for(process, f"{name}.log", "ready to serve client requests")
        print(f"{program.name}, shadows: {has_shadows}: all serve after {time.monotonic() - began:.1f} s")
        return members

    def stop(self) -> None:
        for process in self.started:
            process.kill()
            process.wait()
        self.started.clear()

    def load(self, flags: str) -> subprocess.Popen[bytes]:
        address = self.clients["a"].removeprefix("http://")
        return self.spawn("load.log", self.options.bench, "load", "--endpoints", address, *flags.split())

    def fill(self) -> None:
        load = self.load("--work txn --txn-puts 100 --clients 4 --value-bytes 1024 --keys 1000000000 --seconds 9999")
        status = [self.options.etcd_dir / "etcdctl", "--endpoints", self.clients["a"], "endpoint", "status", "-w", "json"]
        while json.loads(subprocess.check_output(status))[0]["Status"]["dbSize"] < self.options.mib * MIB:
            time.sleep(0.5)
        load.terminate()

    def shadow(self) -> None:
        """Makes a copy of each member, follows some writes, and stops."""
        shadows = []
        for name in NAMES:
            flags = [f"--etcd-data-dir={name}", f"--data-dir={name}.shadow", f"--endpoints={self.clients[name]}"]
            began = time.monotonic()
            shadows.append(self.spawn(f"{name}.shadow.log", self.options.kelson, "shadow", *flags))
            wait_for(shadows[-1], f"{name}.shadow.log", "equal to etcd")
            print(f"shadow {name}: equal after {time.monotonic() - began:.1f} s")
        self.load("--work put --rate 500 --seconds 5").wait()
        for shadow in shadows:
            print(f"shadow: peak RSS {memory_mib(shadow.pid, 'VmHWM')} MiB")
            shadow.terminate()
            if shadow.wait() != 0:
                raise SystemExit("a shadow has failed")
        self.load("--work put --rate 500 --seconds 2").wait()

    def run(self) -> None:
        self.start(self.options.etcd_dir / "etcd")
        self.fill()
        self.shadow()
        for has_shadows in [True, False]:
            self.stop()
            for name, process in self.start(self.options.kelson, has_shadows).items():
                log = Path(f"{name}.log").read_text()
                print(f"  {name}: peak RSS {memory_mib(process.pid, 'VmHWM')} MiB, took a copy: {'took over' in log}")
                if self.options.logs:
                    (self.options.logs / f"{name}.{has_shadows}.log").write_text(log)
            self.stop()
            for name in NAMES:
                subprocess.run(["rm", "-r", f"{name}/member"], check=True)
                os.rename(f"{name}/member.etcd", f"{name}/member")


def main() -> None:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kelson", type=path, default="target/release/kelson")
    parser.add_argument("--bench", type=path, default="target/release/kelson-bench")
    parser.add_argument("--etcd-dir", type=path, default="target/peers", help="has etcd and etcdctl")
    parser.add_argument("--mib", type=int, default=2048, help="size of etcd's database")
    parser.add_argument("--logs", type=path, help="directory that keeps Kelson's logs")
    benchmark = Benchmark(parser.parse_args())
    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        try:
            benchmark.run()
        finally:
            benchmark.stop()


if __name__ == "__main__":
    main()
