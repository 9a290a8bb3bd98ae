"""Stand-ins for systemctl, journalctl, ssh and scp: `stand_ins.py PROGRAM ARGUMENT...`.

`systemctl` runs the installed kelson.service with its user, environment, state directory, readiness notification and
restarts. It does not apply the sandbox. Anything that the manual does not use is an error.
"""

import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

UNIT = Path("/etc/systemd/system/kelson.service")
# Each machine has its own /run. RUNNING holds the supervisor's pid, and RESULT `ready` or `failed`.
RUNNING, RESULT, JOURNAL, NOTIFY = (Path("/run", name) for name in ("running", "result", "journal", "notify"))
SEARCH_PATH = "/usr/local/bin:/usr/bin"
# The beginnings of the settings that make up the sandbox. server/tests/guest runs the unit under systemd, which applies them.
SANDBOX = ("NoNewPrivileges", "Protect", "Private", "Restrict", "SystemCall", "Capability", "LockPersonality", "RemoveIPC", "LimitNOFILE")


def service_section() -> dict[str, list[str]]:
    settings = defaultdict(list)
    for line in UNIT.read_text().split("[Service]")[1].split("\n[")[0].splitlines():
        if line and not line.startswith("#"):
            name, value = line.split("=", 1)
            settings[name].append(value)
    return dict(settings)


def run_service_once() -> float:
    """Runs the service until it exits, which SIGTERM requests. Returns the seconds until its restart."""
    unit = service_section()
    assert [unit.pop(name) for name in ("Type", "Restart", "TimeoutStartSec")] == [["notify"], ["always"], ["infinity"]]
    user = pwd.getpwnam(unit.pop("User")[0])
    group = unit.pop("Group")[0]
    state = Path("/var/lib", unit.pop("StateDirectory")[0])
    state.mkdir(exist_ok=True)
    state.chmod(int(unit.pop("StateDirectoryMode")[0], 8))
    shutil.chown(state, user.pw_uid, group)
    lines = [line.replace("%m", Path("/etc/machine-id").read_text().strip()) for line in unit.pop("Environment")]
    lines += Path(unit.pop("EnvironmentFile")[0].removeprefix("-")).read_text().splitlines()
    variables = dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))
    command, directory = unit.pop("ExecStart")[0].split(), unit.pop("WorkingDirectory")[0]
    pause, stop_timeout = (float(unit.pop(name)[0].removesuffix("s")) for name in ("RestartSec", "TimeoutStopSec"))
    umask = int(unit.pop("UMask")[0], 8)
    unknown = [name for name in unit if not name.startswith(SANDBOX)]
    assert not unknown, f"the stand-in does not know {unknown}"

    NOTIFY.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(str(NOTIFY))
        NOTIFY.chmod(0o666)
        notifications.settimeout(0.05)
        variables |= {"PATH": SEARCH_PATH, "NOTIFY_SOCKET": str(NOTIFY)}
        process = subprocess.Popen(command, cwd=directory, env=variables, user=user.pw_uid, group=group, extra_groups=[], umask=umask)
        try:
            while process.poll() is None:
                try:
                    if b"READY=1" in notifications.recv(4096):
                        RESULT.write_text("ready")
                except TimeoutError:
                    continue
        finally:
            process.terminate()
            process.wait(stop_timeout)
    RESULT.write_text("failed")
    return pause


def supervise() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        while True:
            time.sleep(run_service_once())
    finally:
        RESULT.write_text("failed")
        RUNNING.unlink()


def start() -> None:
    if not RUNNING.exists():
        RESULT.write_text("")
        with JOURNAL.open("a") as journal:
            command = [sys.executable, __file__, "supervise"]
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=journal, stderr=journal, start_new_session=True)
        RUNNING.write_text(str(process.pid))


def wait_until_ready() -> None:
    while not (result := RESULT.read_text()):
        time.sleep(0.05)
    if result != "ready":
        sys.exit("Job for kelson.service failed.")


def stop() -> None:
    if RUNNING.exists():
        os.kill(int(RUNNING.read_text()), signal.SIGTERM)
    while RUNNING.exists():
        time.sleep(0.05)


def ssh(destination: str, command: str, source: Path | None = None) -> None:
    """Runs `command` on the machine that `destination` names, with the file `source` as its input if there is one."""
    user, address = destination.split("@")
    assert user == "root", destination
    enter = Path(os.environ["MACHINES"], address)
    subprocess.run([enter, "sh", "-c", command], input=source.read_bytes() if source else None, check=True)


def main() -> None:
    match sys.argv[1:]:
        case ["supervise"]:
            supervise()
        case ["systemctl", "daemon-reload"] | ["systemctl", "enable", "kelson"]:
            service_section()
        case ["systemctl", "start", "--no-block", "kelson"]:
            start()
        case ["systemctl", "start" | "restart" as verb, "kelson"]:
            if verb == "restart":
                stop()
            start()
            wait_until_ready()
        case ["systemctl", "is-active", "kelson"]:
            state = "inactive" if not RUNNING.exists() else "active" if RESULT.read_text() == "ready" else "activating"
            print(state)
            sys.exit(0 if state == "active" else 3)
        case ["systemctl", "stop", "kelson"]:
            stop()
        case ["journalctl", "-u", "kelson", "-n", count]:
            print(*JOURNAL.read_text().splitlines()[-int(count) :], sep="\n")
        case ["ssh", destination, *words]:
            ssh(destination, " ".join(words))
        case ["scp", *files, destination] if destination.endswith(":"):
            for file in map(Path, files):
                ssh(destination[:-1], f"cat > {file.name} && chmod {file.stat().st_mode & 0o777:o} {file.name}", file)
        case arguments:
            sys.exit(f"the stand-in does not support {arguments}")


if __name__ == "__main__":
    main()
