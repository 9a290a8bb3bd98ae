"""Installs the pinned client libraries below target/libraries, and builds the programs in library_programs/. A compiler's warning fails the build."""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from e2e.lab.tools import ROOT, require, search_path

SOURCES = Path(__file__).resolve().parent / "library_programs"
BUILDS = ROOT / "target/libraries"

Command = list[str | Path]


@dataclass(frozen=True)
class Library:
    # Builds the program, and returns the command that starts it.
    build: Callable[[], Command]
    takes_list: bool = True
    has_keepalives: bool = True
    needs_tls: bool = False


def _run(*words: str | Path) -> None:
    require(str(words[0]))
    # The caller's PATH comes first, because target/tools may contain another Rust toolchain.
    path = os.pathsep.join([os.environ["PATH"], search_path()])
    subprocess.run(words, cwd=ROOT, env={**os.environ, "PATH": path}, check=True)


def _install(pins: Path, directory: Path, command: Command, inputs: tuple[Path, ...] = ()) -> None:
    """Resets `directory` to copies of `inputs`, and runs `command`. Does nothing if that has succeeded with the same file of `pins`."""
    stamp = directory / "installed"
    if stamp.exists() and stamp.read_bytes() == pins.read_bytes():
        return
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for file in inputs:
        shutil.copy(file, directory)
    _run(*command)
    shutil.copy(pins, stamp)


def _python(library: str) -> Command:
    pins, directory = SOURCES / "python/requirements.txt", BUILDS / "python"
    _install(pins, directory, [sys.executable, "-m", "pip", "install", "--quiet", "--target", directory, "--requirement", pins])
    descriptors = directory / "rpc.descriptors"
    _run("protoc", "--proto_path=proto/etcd", "--include_imports", f"--descriptor_set_out={descriptors}", "rpc.proto")
    return ["env", f"PYTHONPATH={directory}", sys.executable, SOURCES / "python/python_program.py", library, descriptors]


def _node() -> Command:
    pins, directory = SOURCES / "node/package-lock.json", BUILDS / "node"
    npm: Command = ["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", directory]
    _install(pins, directory, npm, (pins, SOURCES / "node/package.json"))
    return ["env", f"NODE_PATH={directory}/node_modules", "node", SOURCES / "node/program.cjs"]


def _java() -> Command:
    pins, directory = SOURCES / "java/pom.xml", BUILDS / "java"
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
    _install(pins, directory, ["mvn", "--batch-mode", "--quiet", "--file", pins, goal, f"-DoutputDirectory={directory}"])
    class_path = f"{directory}:{directory}/*"
    _run("javac", "-Xlint:all", "-Werror", "-cp", class_path, "-d", directory, SOURCES / "java/JetcdProgram.java")
    # The optimizing compiler would take more CPU time than the program.
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp", class_path, "JetcdProgram"]


def _rust() -> Command:
    manifest, directory = SOURCES / "rust/Cargo.toml", BUILDS / "rust"
    _run("cargo", "fmt", "--check", "--manifest-path", manifest)
    # As a wrapper, clippy checks the program during its build. `cargo clippy` would go through all dependencies again.
    _run("env", "RUSTC_WORKSPACE_WRAPPER=clippy-driver", "cargo", "build", "--quiet", "--locked", "--manifest-path", manifest, "--target-dir", directory)
    return [directory / "debug/etcd-client-program"]


LIBRARIES = {
    "grpcio": Library(partial(_python, "grpcio")),
    "grpclib": Library(partial(_python, "grpclib"), takes_list=False),
    "etcd3": Library(_node),
    "jetcd": Library(_java),
    "etcd-client": Library(_rust),
    "gateway": Library(partial(_python, "gateway"), takes_list=False, has_keepalives=False, needs_tls=True),
}
