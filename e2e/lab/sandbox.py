"""Runs a function in network, mount and PID namespaces of its own, and returns its result.

The namespaces have no names and no route to the outside. The function's process is their init, so when it ends, however it
ends, the kernel kills the other processes and removes the devices and mounts.
"""

import importlib
import os
import pickle
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import NoReturn, Self, TypeVar, cast

from e2e.lab.processes import RunError
from e2e.lab.tools import ROOT, require, require_root, search_path

Argument = TypeVar("Argument")
Result = TypeVar("Result")

# Ends a run that hangs. The slowest run that does not takes about two minutes.
DEADLINE_SECONDS = 420
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


class Sandboxes:
    """The sandboxes of this process. Leaving the `with` block kills them; SIGTERM and SIGHUP leave it as Ctrl-C does."""

    def __init__(self, deadline_seconds: float | None = DEADLINE_SECONDS) -> None:
        self._deadline_seconds = deadline_seconds
        self._lock = threading.Lock()
        self._processes: list[subprocess.Popen[bytes]] = []
        self._is_closed = False

    def __enter__(self) -> Self:
        if os.geteuid() != 0:
            sys.exit("this test needs root, to create namespaces")
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.default_int_handler)
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._is_closed = True
        for process in self._processes:
            process.kill()
            process.wait()

    def call(self, function: Callable[[Argument], Result], argument: Argument, directory: Path) -> Result:
        """Calls a top-level function in `directory`, which this creates. Raises `RunError` if the function raises."""
        module, import_path = function.__module__, [ROOT]
        if not module.startswith("e2e."):
            # The function belongs to a script, which the sandbox imports by its file name.
            script = Path(function.__code__.co_filename).resolve()
            module, import_path = script.stem, [script.parent, ROOT]
        with self._lock:
            if self._is_closed:
                raise RunError("interrupted")
            directory.mkdir(parents=True)
            with (directory / "run.log").open("wb") as errors:
                process = subprocess.Popen(
                    [*UNSHARE, sys.executable, "-m", "e2e.lab.sandbox", module, function.__name__],
                    cwd=directory,
                    # Proxy settings and `ETCD_*` variables must not reach the servers.
                    env={"PATH": search_path(), "PYTHONPATH": os.pathsep.join(map(str, import_path))},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    start_new_session=True,
                )
            self._processes.append(process)
        try:
            output, _ = process.communicate(pickle.dumps(argument), self._deadline_seconds)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()
            raise RunError(f"no result within {self._deadline_seconds} s") from None
        if process.returncode != 0:
            lines = (directory / "run.log").read_text().splitlines()
            raise RunError(lines[-1] if lines else f"exit status {process.returncode}")
        return cast(Result, pickle.loads(output))


def require_sandboxes() -> None:
    """Skips or fails the current test unless it can create sandboxes and the networks in them."""
    require_root()
    require("unshare", "mount", "ip", "openssl")


def log(message: str) -> None:
    """Writes to the sandbox's `run.log`, with the same clock as the members' logs."""
    print(datetime.now(UTC).isoformat(timespec="milliseconds"), message, file=sys.stderr)


def background(function: Callable[[], object]) -> None:
    """Runs a function on a thread that ends with the sandbox. An exception in it ends the run."""
    threading.Thread(target=function, daemon=True).start()


def _abort(error: BaseException | None) -> NoReturn:
    traceback.print_exception(error)
    os._exit(1)


def _serve(module: str, function: str) -> NoReturn:
    if os.getpid() != 1:
        sys.exit("this program mounts over /etc, and runs only as the init of a sandbox")
    threading.excepthook = lambda hook: _abort(hook.exc_value)
    sys.excepthook = lambda _kind, error, _traceback: _abort(error)
    result = getattr(importlib.import_module(module), function)(pickle.load(sys.stdin.buffer))
    sys.stdout.buffer.write(pickle.dumps(result))
    sys.stdout.flush()
    # Does not wait for the threads.
    os._exit(0)


if __name__ == "__main__":
    _serve(*sys.argv[1:])
