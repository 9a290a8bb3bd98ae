#!/usr/bin/env python3
"""Measures a snapshot, a restore and an adoption on one member of Kelson and of etcd, with the same data.

etcd is filled with values of 1 KiB, and Kelson adopts a copy of its directory. Everything listens on loopback.
"""

import argparse
import json
import os
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

MIB = 1 << 20
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def memory_mib(pid, field):
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) // 1024


def timed(*command):
    """Runs a command. Returns its seconds and its peak RSS in MiB."""
    os.sync()
    began = time.monotonic()
    process = subprocess.Popen(command, **QUIET)
    _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        raise SystemExit(f"{command} failed")
    return time.monotonic() - began, usage.ru_maxrss // 1024


class Benchmark:
    def __init__(self, options):
        self.options = options
        self.address = f"127.0.0.1:{free_port()}"
        self.peer_url = f"http://127.0.0.1:{free_port()}"
        self.etcdctl = [options.etcd_dir / "etcdctl", "--endpoints", self.address]

    @contextmanager
    def serving(self, program, data_dir):
        """Runs a member. Yields its process id and the seconds until it served."""
        url = f"http://{self.address}"
        flags = [f"--data-dir={data_dir}", f"--quota-backend-bytes={8 << 30}"]
        flags += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        flags += [f"--listen-peer-urls={self.peer_url}", f"--initial-advertise-peer-urls={self.peer_url}"]
        os.sync()
        began = time.monotonic()
        with open("member.log", "w") as log:
            process = subprocess.Popen([program, *flags, f"--initial-cluster=default={self.peer_url}"], stderr=log)
        try:
            while "ready to serve client requests" not in Path("member.log").read_text():
                if process.poll() is not None:
                    raise SystemExit(Path("member.log").read_text())
                time.sleep(0.05)
            yield process.pid, time.monotonic() - began
        finally:
            process.terminate()
            process.wait()

    def load(self, flags):
        command = [self.options.bench, "load", "--endpoints", self.address, *flags.split()]
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def fill(self):
        load = self.load("--work txn --txn-puts 100 --clients 4 --value-bytes 1024 --keys 1000000000 --seconds 9999")
        status = [*self.etcdctl, "endpoint", "status", "-w", "json"]
        try:
            while json.loads(subprocess.check_output(status))[0]["Status"]["dbSize"] < self.options.mib * MIB:
                time.sleep(0.5)
        finally:
            load.terminate()
            load.wait()

    def save(self, name, pid):
        save = [*self.etcdctl, "snapshot", "save", f"{name}.db"]
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
        before = memory_mib(pid, "VmRSS")
        seconds, _ = timed(*save)
        size = os.path.getsize(f"{name}.db") // MIB
        print(f"{name} save: {seconds:.1f} s, {size} MiB, RSS {before} -> peak {memory_mib(pid, 'VmHWM')} MiB")
        puts = "--work put --rate 1000 --seconds 20"
        print(f"{name} puts, baseline:", self.load(puts).communicate()[0].strip())
        load = self.load(puts)
        while load.poll() is None:
            subprocess.run([*save[:-1], "repeated.db"], check=True, **QUIET)
        print(f"{name} puts, during saves:", load.communicate()[0].strip())

    def run(self):
        etcd, kelson = self.options.etcd_dir / "etcd", self.options.kelson
        with self.serving(etcd, "etcd"):
            self.fill()
        subprocess.run(["cp", "-a", "etcd", "kelson"], check=True)
        with self.serving(kelson, "kelson") as (pid, seconds):
            print(f"kelson adoption: {seconds:.1f} s until it serves, peak RSS {memory_mib(pid, 'VmHWM')} MiB")
        for name, program in [("etcd", etcd), ("kelson", kelson)]:
            with self.serving(program, name) as (pid, seconds):
                print(f"{name} restart: {seconds:.1f} s, peak RSS {memory_mib(pid, 'VmHWM')} MiB")
                time.sleep(15)  # Kelson verifies its rows in the background
                self.save(name, pid)
        print("hash, revision, keys, size:", subprocess.check_output([kelson, "snapshot", "status", "etcd.db"], text=True))
        for name, tool, program in [("etcd", self.options.etcd_dir / "etcdutl", etcd), ("kelson", kelson, kelson)]:
            seconds, peak = timed(tool, "snapshot", "restore", "etcd.db", "--data-dir", f"{name}.restored")
            with self.serving(program, f"{name}.restored") as (_, startup):
                print(f"{name} restore: {seconds:.1f} s, peak RSS {peak} MiB; first start: {startup:.1f} s")


def main():
    def path(text):
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kelson", type=path, default="target/release/kelson")
    parser.add_argument("--bench", type=path, default="target/release/kelson-bench")
    parser.add_argument("--etcd-dir", type=path, default="target/peers", help="has etcd, etcdctl and etcdutl")
    parser.add_argument("--mib", type=int, default=1024, help="size of etcd's database")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        Benchmark(options).run()


if __name__ == "__main__":
    main()
