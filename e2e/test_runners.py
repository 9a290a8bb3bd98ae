"""Checks that something runs every test in this directory.

conftest.py already requires a tier for each pytest test, and `.ci/run` selects the tiers `ci` and `release` as a whole. These tests
cover what remains: the tier `long`, which is divided into steps, and the files that pytest does not collect.
"""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from e2e.lab.tools import ROOT

pytestmark = pytest.mark.ci

E2E = ROOT / "e2e"
# pytest loads these files by itself, and people run the others by hand.
LOADED_BY_PYTEST = ("test_*.py", "conftest.py", "fixtures_*.py", "__init__.py", "plugin.py")
ENTRY_POINTS = (*LOADED_BY_PYTEST, "e2e/install", "hosts_cli.py", "build-kube-apiserver.sh", "ml_dsa/main.go")
# test_go.py runs all Go tests below this directory.
GO_TESTS = E2E / "clients/go"


def is_script(path):
    return path.suffix in (".py", ".sh", ".go") or (not path.suffix and os.access(path, os.X_OK))


SCRIPTS = sorted(path for path in E2E.rglob("*") if path.is_file() and is_script(path))


def name_of(script):
    """Returns the word by which other code refers to a script: its file name, or for Go the name of its package's directory."""
    return script.parent.name if script.suffix == ".go" else script.name


def references(script):
    """Returns the modules that a script imports, and the words in its code that could name a file. Comments do not count."""
    if script.suffix == ".go":
        return set()
    if script.suffix != ".py":
        return set(re.findall(r"[\w.-]+", re.sub(r"(?m)^\s*#.*", "", script.read_text())))
    found, nodes = set(), list(ast.walk(ast.parse(script.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            found |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            found |= set(re.findall(r"[\w.-]+", node.value))
    return found


def test_every_script_is_used_by_a_test():
    unused = {script for script in SCRIPTS if not any(map(script.match, ENTRY_POINTS))}
    reached = set(SCRIPTS) - unused
    while reached:
        words = set().union(*map(references, reached))
        reached = {script for script in unused if {name_of(script), ".".join(script.relative_to(ROOT).with_suffix("").parts)} & words}
        unused -= reached
    assert not unused, "no test imports or runs these files:\n" + "\n".join(sorted(map(str, unused)))


def test_no_test_is_in_a_file_that_its_runner_ignores():
    python = [script for script in SCRIPTS if script.suffix == ".py" and not script.match("test_*.py")]
    assert not [script for script in python if re.search(r"(?m)^def test_", script.read_text())], "pytest collects only test_*.py"
    assert not [script for script in SCRIPTS if script.match("*_test.go") and not script.is_relative_to(GO_TESTS)], "add a pytest wrapper"


def test_only_long_tests_need_the_last_release():
    """Only the steps of the long run build that release, so `.ci/run` would fail on a test of another tier that needs it."""
    wrong = []
    for script in E2E.rglob("test_*.py"):
        text = script.read_text()
        for node in ast.parse(text).body if "pytestmark = pytest.mark.long" not in text else []:
            if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
                names = {child.id for child in ast.walk(node) if isinstance(child, ast.Name)}
                if "released_kelson" in names and "pytest.mark.long" not in map(ast.unparse, node.decorator_list):
                    wrong.append(node.name)
    assert not wrong


def test_every_long_test_belongs_to_exactly_one_step():
    steps = (ROOT / "xtask/src/long/steps.rs").read_text()
    selections = [Path(path) for paths in re.findall(r"\btests: &\[(.*?)\]", steps, re.DOTALL) for path in re.findall(r'"(.*?)"', paths)]
    command = [sys.executable, "-m", "pytest", "e2e", "-m", "long", "--collect-only", "--quiet"]
    collection = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    tests = sorted(set(re.findall(r"(?m)^(\S+\.py)::(\w+)", collection.stdout)))
    assert collection.returncode == 0 and tests, collection.stdout[-3000:] + collection.stderr

    def selects(selection, file, name):
        return Path("e2e", file).is_relative_to(selection) or selection == Path("e2e", f"{file}::{name}")

    wrong = ["::".join(test) for test in tests if sum(selects(selection, *test) for selection in selections) != 1]
    assert not wrong, "xtask/src/long/steps.rs must select each of these tests once:\n" + "\n".join(wrong)
    empty = [str(selection) for selection in selections if not any(selects(selection, *test) for test in tests)]
    assert not empty, "xtask/src/long/steps.rs has selections without a long test:\n" + "\n".join(empty)
