"""Finds the programs that a test needs.

If a program is missing, the test is skipped with a message that names the program. If KELSON_REQUIRE_ALL is set, the test fails instead.
This module does not import pytest, because the benchmarks use it too.
"""

import importlib
import os
import shutil
from pathlib import Path
from types import ModuleType
from typing import NoReturn
from unittest import SkipTest

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ROOT / "target/tools"


class MissingRequirement(Exception):
    """A test cannot run on this machine, and KELSON_REQUIRE_ALL forbids skipping it."""


def missing(what: str) -> NoReturn:
    """Skips the current test because it needs `what`, or fails it if KELSON_REQUIRE_ALL is set."""
    if os.environ.get("KELSON_REQUIRE_ALL"):
        raise MissingRequirement(f"this test needs {what}, and KELSON_REQUIRE_ALL is set")
    raise SkipTest(f"needs {what}")


def peers() -> Path:
    """Returns the directory that holds etcd, its tools and the object stores."""
    return Path(os.environ.get("KELSON_ETCD_DIR") or ROOT / "target/peers").resolve()


def search_path() -> str:
    """Returns the directories in which `program` searches, in the format of PATH."""
    installed = [peers(), *sorted(TOOLS.glob("*/bin")), *sorted(TOOLS.glob("*/usr/bin"))]
    return os.pathsep.join([*map(str, installed), os.environ.get("PATH", os.defpath), "/usr/sbin", "/sbin"])


def program(name: str) -> Path:
    """Returns the absolute path of a program. Symbolic links are kept, because some programs depend on the name they are called by."""
    found = shutil.which(name, path=search_path())
    if found is None:
        missing(f"{name} (run e2e/install)")
    return Path(found).absolute()


def require(*programs: str) -> None:
    """Skips or fails the current test unless all of `programs` are installed."""
    if absent := [name for name in programs if shutil.which(name, path=search_path()) is None]:
        missing(f"{', '.join(absent)} (run e2e/install)")


def python_module(name: str) -> ModuleType:
    """Imports a Python package that only some tests need. Importing it at the top of a test module would break the collection of all tests."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError:
        missing(f"the Python module {name} (run e2e/install, and use the pytest that it installs)")


def require_root() -> None:
    """Skips or fails the current test unless it runs as root."""
    if os.geteuid() != 0:
        missing("root")


def kelson() -> Path:
    """Returns the binary under test: $KELSON, or else the one that `cargo test-all` builds."""
    if binary := _binary_in("KELSON"):
        return binary
    built = ROOT / "target/optimized/kelson"
    if not built.is_file():
        missing("a kelson binary (set KELSON, or run `cargo test-all --no-run`)")
    return built


def released_kelson() -> Path:
    """Returns the binary of an earlier release, for the tests of upgrades."""
    return _binary_in("KELSON_RELEASED") or missing("the binary of an earlier release (set KELSON_RELEASED)")


def _binary_in(variable: str) -> Path | None:
    """Returns the file that a variable names. A wrong path is an error, so that a typing mistake does not skip the tests."""
    if not (value := os.environ.get(variable)):
        return None
    binary = Path(value).resolve()
    if not binary.is_file():
        raise FileNotFoundError(f"{variable} is {value}, which is not a file")
    return binary
