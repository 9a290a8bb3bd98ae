"""The control groups of a lab. They record which processes belong to a host, and end all of those processes at once."""

import time
from contextlib import suppress
from pathlib import Path

from e2e.lab.tools import missing
from e2e.lab.waiting import eventually

PREFIX = "kelson-lab-"
MOUNT_TABLE = Path("/proc/self/mounts")
# A lab's cgroup is empty for a moment while the lab starts, so only an older one counts as abandoned.
ABANDONED_AFTER_SECONDS = 60


def hierarchy() -> Path:
    """Returns the root of the cgroup v2 hierarchy. Without a writable one, the test is skipped."""
    for _, target, kind, options, *_ in map(str.split, MOUNT_TABLE.read_text().splitlines()):
        if kind == "cgroup2" and "rw" in options.split(","):
            return Path(target)
    missing("a writable cgroup v2 hierarchy")


def is_populated(cgroup: Path) -> bool:
    """Returns whether `cgroup` or one of its descendants has a process."""
    try:
        return "populated 1" in (cgroup / "cgroup.events").read_text()
    except OSError:
        return False


def first_process(cgroup: Path) -> int | None:
    """Returns the process in `cgroup` that is PID 1 of its own namespace, under the number that the caller sees."""
    # The cgroup or a process may disappear at any time.
    with suppress(OSError):
        for pid in (cgroup / "cgroup.procs").read_text().split():
            status = Path("/proc", pid, "status").read_text().splitlines()
            if any(line.startswith("NSpid:") and line.split()[-1] == "1" for line in status):
                return int(pid)
    return None


def destroy(cgroup: Path) -> None:
    """Kills all processes in `cgroup` and its descendants, and removes those cgroups. They need not exist."""

    def attempt() -> bool:
        # This fails while a process is still exiting, and if the lab's keeper is removing the same cgroups.
        with suppress(OSError):
            (cgroup / "cgroup.kill").write_text("1")
            _remove(cgroup)
        return not cgroup.exists()

    eventually(f"the end of all processes in {cgroup}", attempt, interval=0.05)


def remove_abandoned() -> None:
    """Removes the empty cgroups that a lab leaves behind if its keeper is killed too."""
    for cgroup in hierarchy().glob(f"{PREFIX}*"):
        with suppress(OSError):
            if not is_populated(cgroup) and time.time() - cgroup.stat().st_mtime > ABANDONED_AFTER_SECONDS:
                _remove(cgroup)


def _remove(cgroup: Path) -> None:
    for child in filter(Path.is_dir, cgroup.iterdir()):
        _remove(child)
    cgroup.rmdir()
