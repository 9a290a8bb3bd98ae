"""Runs short commands, and the suites that are written in shell or Go."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from e2e.lab.tools import ROOT, program, search_path

# This limit only ends a suite that hangs.
SUITE_TIMEOUT_SECONDS = 3600
# How long an interrupted suite has to stop its servers.
GRACE_SECONDS = 10


class RunError(Exception):
    """A program has failed, or a scenario could not be set up."""


def command(*words: str | Path, stdin: str = "") -> None:
    """Runs a program to its end, and raises `RunError` with its output if it fails."""
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RunError(f"{words[0]} failed: {' '.join(done.stderr.split())}")


def run_suite(*words: str | Path, variables: Mapping[str, str | Path] | None = None) -> None:
    """Runs a suite that prints its own results, with the lab's tools on PATH, and fails the test if the suite fails.

    The suite gets a process group of its own, so that no server outlives it after a timeout or Ctrl-C.
    """
    environment = {**os.environ, "PATH": search_path(), **(variables or {})}
    process = subprocess.Popen(words, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, process_group=0)
    try:
        status = process.wait(SUITE_TIMEOUT_SECONDS)
    finally:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, signal.SIGTERM)
            process.wait(GRACE_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    assert status == 0, f"{' '.join(map(str, words))} has failed; see its output"


def build_go(package: str, output: Path) -> Path:
    """Builds the Go program in `package`, a directory below e2e/, and returns `output`."""
    command(program("go"), "build", "-C", ROOT / "e2e" / package, "-o", output.absolute())
    return output
