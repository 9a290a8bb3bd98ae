"""Builds Kelson's Debian packages from binaries that already exist, so that no test needs a release build."""

import atexit
import re
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

from e2e.lab import tools

# The files in which the packages of releases differ for these tests: the path in the package, and the source in the repository.
PACKAGING = {
    **{f"DEBIAN/{script}": f"deploy/debian/{script}" for script in ("postinst", "prerm", "postrm")},
    "etc/needrestart/conf.d/kelson.conf": "deploy/debian/needrestart.conf",
    "lib/systemd/system/kelson.service": "deploy/systemd/kelson.service",
    "usr/bin/kelson-move": "deploy/systemd/kelson-move",
    "usr/share/kelson/kelson.env": "deploy/systemd/kelson.env",
    "usr/share/kelson/kelson.yaml": "deploy/systemd/kelson.yaml",
}


def releases() -> dict[str, str]:
    """Returns the commit of each release by its version, newest first."""
    return dict(re.findall(r"(?m)^## (\S+) \(([0-9a-f]+)\)$", (tools.ROOT / "CHANGELOG.md").read_text()))


def version_of(binary: Path) -> str:
    report = subprocess.check_output([binary, "--version"], text=True)
    return report.partition("Kelson Version: ")[2].split()[0]


@cache
def package_under_test() -> Path:
    """Returns the package that `cargo xtask dist` makes of the binary under test."""
    tools.require("objcopy", "objdump")
    # `cargo test-all` builds xtask beside the server.
    candidates = (tools.kelson().with_name("xtask"), tools.ROOT / "target/optimized/xtask")
    xtask = next(filter(Path.is_file, candidates), None) or tools.missing("xtask (run `cargo test-all --no-run`)")
    directory = _new_directory()
    subprocess.run([xtask, "dist", "--binary", tools.kelson(), "--etcd-tools", "never", "--out", directory], check=True)
    (package,) = directory.glob("*.deb")
    return package


@cache
def package_of_release(version: str, binary: Path | None = None) -> Path:
    """Returns a package with the version, the scripts, the unit and the configuration of a release.

    Its server is `binary`, or else the binary under test.
    """
    tools.require("dpkg-deb", "git")
    git, commit = ["git", "-C", str(tools.ROOT)], releases()[version]
    listing = subprocess.run([*git, "ls-tree", "-r", "--name-only", commit, "deploy"], capture_output=True, text=True, check=False)
    if listing.returncode != 0:
        tools.missing(f"the git history, with release {version}")
    directory = _new_directory()
    tree, package = directory / "tree", directory / f"kelson_{version}.deb"
    subprocess.run(["dpkg-deb", "--raw-extract", package_under_test(), tree], check=True)
    for path, source in PACKAGING.items():
        (tree / path).write_bytes(subprocess.check_output([*git, "show", f"{commit}:{source}"]))
    if binary:
        shutil.copyfile(binary, tree / "usr/bin/kelson")
    control = tree / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", f"Version: {version}", control.read_text()))
    subprocess.run(["dpkg-deb", "-Znone", "--root-owner-group", "--build", tree, package], check=True)
    shutil.rmtree(tree)
    return package


def _new_directory() -> Path:
    """Returns a directory that lasts until the end of this process, because all tests share the packages."""
    directory = tempfile.mkdtemp(prefix="kelson-package-")
    atexit.register(shutil.rmtree, directory)
    return Path(directory)
