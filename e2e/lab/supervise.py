"""Runs one installed service for the stand-in systemctl.sh, until the file /run/NAME.stop exists.

It applies the unit's user, environment, state directory, readiness notification and restarts, and not its sandbox.
systemctl.sh checks the unit's conditions.
"""

import os
import pwd
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

NAME = sys.argv[1]
UNIT = Path(f"/etc/systemd/system/{NAME}.service")
# Each machine has its own /run. RESULT holds `ready` or `failed`.
STOP, RESULT, NOTIFY = (Path(f"/run/{NAME}.{suffix}") for suffix in ("stop", "result", "notify"))
SEARCH_PATH = "/usr/local/bin:/usr/bin"
POLL_SECONDS = 0.02
# The beginnings of the settings that make up the sandbox and the limits. e2e/guest runs the unit under systemd, which applies them.
IGNORED = ("NoNewPrivileges", "Protect", "Private", "Restrict", "SystemCall", "Capability", "LockPersonality", "RemoveIPC", "Limit", "ReadWrite")
IGNORED += ("IOScheduling", "Nice", "NotifyAccess", "TimeoutStartSec")


def service_section() -> dict[str, list[str]]:
    """Returns the values of each setting in the unit and in its drop-ins. An empty value resets a setting."""
    settings = defaultdict(list)
    machine_id = Path("/etc/machine-id").read_text().strip()
    for file in [UNIT, *sorted(UNIT.parent.glob(f"{UNIT.name}.d/*.conf"))]:
        for line in file.read_text().partition("[Service]")[2].split("\n[")[0].splitlines():
            if line and not line.startswith("#"):
                name, value = line.replace("%m", machine_id).replace("%p", NAME).split("=", 1)
                settings[name] = [*settings[name], value] if value else []
    return dict(settings)


def run_service_once() -> float | None:
    """Runs the service until it exits or is stopped. Returns the seconds until its restart, if it gets one."""
    unit = service_section()

    def last(name: str, default: str = "") -> str:
        return (unit.pop(name, None) or [default])[-1]

    user = pwd.getpwnam(last("User", "root"))
    group = last("Group") or user.pw_gid
    state_mode = int(last("StateDirectoryMode", "755"), 8)
    if state_name := last("StateDirectory"):
        state = Path("/var/lib", state_name)
        state.mkdir(exist_ok=True)
        state.chmod(state_mode)
        shutil.chown(state, user.pw_uid, group)
    lines = unit.pop("Environment", [])
    for file in (Path(name.removeprefix("-")) for name in unit.pop("EnvironmentFile", [])):
        lines += file.read_text().splitlines() if file.exists() else []
    variables = dict(" ".join(shlex.split(line)).split("=", 1) for line in lines if line and not line.startswith("#"))
    for name in unit.pop("UnsetEnvironment", []):
        del variables[name]
    command = [part for word in shlex.split(last("ExecStart")) for part in (shlex.split(variables.get(word[1:], "")) if word[0] == "$" else [word])]
    directory, umask, restart = last("WorkingDirectory", "/"), int(last("UMask", "022"), 8), last("Restart", "no")
    pause, stop_timeout = (float(last(name, default).removesuffix("s")) for name, default in (("RestartSec", "0.1"), ("TimeoutStopSec", "90")))
    notifies = last("Type") == "notify"
    unknown = [name for name in unit if not name.startswith((*IGNORED, "ExecStopPost", "RestartPreventExitStatus"))]
    assert not unknown, f"the stand-in does not know {unknown}"

    NOTIFY.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(str(NOTIFY))
        NOTIFY.chmod(0o666)
        notifications.settimeout(POLL_SECONDS)
        variables |= {"PATH": SEARCH_PATH, "NOTIFY_SOCKET": str(NOTIFY)}
        groups = os.getgrouplist(user.pw_name, user.pw_gid)
        # Only the new process knows its pid.
        command = ["/bin/sh", "-c", 'SYSTEMD_EXEC_PID=$$ exec "$0" "$@"', *command] if NAME == "kelson" else command
        process = subprocess.Popen(command, cwd=directory, env=variables, user=user.pw_uid, group=group, extra_groups=groups, umask=umask)
        if not notifies:
            RESULT.write_text("ready")
        deadline = None
        while process.poll() is None:
            if deadline is None and STOP.exists():
                deadline = time.monotonic() + stop_timeout
                process.terminate()
                process.send_signal(signal.SIGCONT)
            assert deadline is None or time.monotonic() < deadline, f"{NAME} has ignored SIGTERM"
            try:
                if b"READY=1" in notifications.recv(4096):
                    RESULT.write_text("ready")
            except TimeoutError:
                continue
    RESULT.write_text("failed")
    # systemd applies these as of its last reload, which may have followed the start.
    unit = service_section() if UNIT.exists() else {}
    for line in unit.get("ExecStopPost", []):
        subprocess.run(shlex.split(line.removeprefix("-+")), check=False)
    is_restarted = {"always": True, "on-failure": process.returncode != 0, "on-abnormal": process.returncode < 0, "no": False}[restart]
    return pause if is_restarted and str(process.returncode) not in unit.get("RestartPreventExitStatus", []) else None


def supervise() -> None:
    next_start: float | None = 0
    while next_start is not None and not STOP.exists():
        if time.monotonic() < next_start:
            time.sleep(POLL_SECONDS)
        else:
            pause = run_service_once()
            next_start = None if pause is None else time.monotonic() + pause


if __name__ == "__main__":
    supervise()
