#!/usr/bin/env python3
"""Tests deploy/systemd/kelson-move with a real etcd, Kelson, users and mounts: its refusals, and an interruption before each change.

    KELSON=<binary> [KELSON_ETCD_DIR=target/peers] move_script.py

It needs root, and runs in network, mount and process namespaces of its own. A stand-in replaces systemd; e2e/guest has the
real one.
"""

import itertools
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from lab import eventually
from pages import ROOT, blocks

# Runs both units as their users. /run/UNIT holds the pid of a running unit, and /run/UNIT.properties what else a test has set.
SYSTEMCTL = r"""#!/bin/bash
unit=${!#}
pid=$(cat "/run/$unit" 2> /dev/null) && [ -e "/proc/$pid/exe" ] || pid=0
signal() { [ "$pid" = 0 ] || kill "-$1" "$pid"; }
stop() { signal TERM; while [ -e "/proc/$pid/exe" ]; do sleep 0.05; done; }
start() {
  [ "$pid" = 0 ] || return 0
  env -i PATH=/run/bin:/usr/bin setsid sh -ac "$1; exec setpriv --reuid $unit --regid $unit --init-groups $2" >> /run/log 2>&1 9<&- &
  echo $! > "/run/$unit"
}
case $* in
  "show --property LoadState "*) [[ $unit =~ ^(etcd|kelson)$ ]] && echo LoadState=loaded || echo LoadState=not-found ;;
  "show --property MainPID "*) echo "MainPID=$pid" ;;
  "show --property ActiveState etcd") [[ $pid = 0 || -e /run/stopping.$pid ]] && echo ActiveState=inactive || echo ActiveState=active ;;
  "show --property User etcd") echo User=901 ;;
  "show --property "*) grep -s "^$3=" "/run/$unit.properties" || echo "$3=" ;;
  "start --no-block etcd") [ -e /etc/systemd/system/etcd.service.d/kelson.conf ] || start ". /etc/etcd.env" "etcd $(cat /etc/etcd.flags)" ;;
  "start --no-block kelson")
    command=$(sed -n 's/^ExecStart=kelson/kelson/p' /etc/systemd/system/kelson.service.d/from-etcd.conf)
    start ". /etc/kelson/kelson.env" "$(. /etc/kelson/kelson.env; echo "${command/\$FLAGS/"$FLAGS"}")" ;;
  "stop --no-block etcd") touch "/run/stopping.$pid"; signal TERM ;;
  "kill --signal=KILL etcd") signal KILL ;;
  "stop etcd" | "stop kelson") stop ;;
  "enable --quiet --no-reload kelson") touch /etc/kelson.enabled ;;
  "disable --quiet --now kelson") rm -f /etc/kelson.enabled; stop ;;
  daemon-reload | "reset-failed "*) ;;
  *) echo "the stand-in does not support $*" >&2; exit 1 ;;
esac
"""
# Wraps a program that changes something. It kills the script at the change whose number is in /run/countdown.
INTERRUPTER = """#!/bin/sh
if [ "$1" != show ]; then
  echo $(($(cat /run/countdown) - 1)) > /run/countdown
  [ "$(cat /run/countdown)" != 0 ] || { kill -KILL $PPID; exit; }
fi
PATH=${PATH#*:} exec "${0##*/}" "$@"
"""
DATA = "/var/lib/etcd/my data"
DIRECTORIES = f"--data-dir '{DATA}' --wal-dir /var/lib/wal"
# A value that breaks any careless quoting, and the same as a word of the shell.
AWKWARD, AWKWARD_WORD = """it's "a" $(b) `c` \\ %d""", r'''"it's \"a\" \$(b) \`c\` \\ %d"'''
written: list[str] = []


def attempt(script: str) -> tuple[int, str]:
    done = subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return done.returncode, done.stdout


def run(script: str) -> str:
    status, output = attempt(script)
    assert status == 0, f"{script}\n{output}"
    return output


def create_machine() -> None:
    run(f"""ip link set lo up; mkdir -p etc/kelson etc/pam.d lib/etcd lib/wal run/bin run/interrupters
        cp "$KELSON" run/bin/kelson; cp "$KELSON_ETCD_DIR/etcd" {ROOT}/deploy/systemd/kelson-move run/bin
        printf '%s\\n' root:x:0:0::/:/bin/sh etcd:x:901:901::/:/bin/sh kelson:x:902:902::/:/bin/sh other:x:903:903::/:/bin/sh > etc/passwd
        printf '%s\\n' root:x:0: etcd:x:901: kelson:x:902: keys:x:904:kelson > etc/group
        printf '%s required pam_permit.so\\n' auth session > etc/pam.d/runuser
        echo 127.0.0.1 localhost > etc/hosts; echo '# edited' > etc/kelson/kelson.env
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=m -keyout etc/m.key -out etc/m.crt; chmod 644 etc/m.key
        mount -n --bind etc /etc; mount -n --bind lib /var/lib; mount -n --bind run /run
        install -m 666 -o etcd /dev/null /run/etcd.log; chown etcd: /var/lib/etcd /var/lib/wal""")
    os.chdir("/")
    os.environ["PATH"] = "/run/bin:/usr/sbin:/usr/bin"
    Path("/run/bin/systemctl").write_text(SYSTEMCTL)
    for program in ("systemctl", "mv", "chown"):
        Path("/run/interrupters", program).write_text(INTERRUPTER)
    Path("/etc/etcd.env").write_text(f"ETCD_DATA_DIR='{DATA}' ETCD_WAL_DIR=var/lib/wal ETCD_INITIAL_CLUSTER_TOKEN={AWKWARD_WORD}")
    urls = "--listen-client-urls http://127.0.0.1:2379,https://127.0.0.1:2381 --advertise-client-urls http://127.0.0.1:2379"
    timers = "--heartbeat-interval 20 --election-timeout 200 --log-outputs stderr,/run/etcd.log"
    Path("/etc/etcd.flags").write_text(f"--name {AWKWARD_WORD} --metrics {AWKWARD_WORD} --metrics basic {urls} {timers} --cert-file /etc/m.crt --key-file /etc/m.key")
    # etcd creates its WAL beside the directory, and then renames it.
    run("chmod +x /run/bin/* /run/interrupters/*; chmod 777 /var/lib; systemctl start --no-block etcd")


def serves(unit: str) -> None:
    """Checks that `unit` alone runs and has every key that was written, and writes one more."""
    eventually(unit, lambda: attempt("kelson get / --command-timeout 1s")[0] == 0)
    assert [name for name in ("etcd", "kelson") if run(f"systemctl show --property MainPID {name}") != "MainPID=0\n"] == [unit]
    assert Path("/etc/kelson.enabled").exists() == (unit == "kelson")
    assert run("kelson get --prefix key --keys-only --command-timeout 1m").split() == written
    written.append(f"key{len(written):03}")
    run(f"kelson put {written[-1]} value --command-timeout 1m")


def changes_nothing(arguments: str, text: str, status: int = 1) -> None:
    state = """find /etc -printf '%p %T@\\n'; find /var/lib -maxdepth 3 -type d -printf '%p %u\\n'
        systemctl show --property MainPID etcd; systemctl show --property MainPID kelson"""
    before, result = run(state), attempt(f"kelson-move {arguments}")
    assert result[0] == status and text in result[1], (arguments, result)
    assert run(state) == before, arguments


def mistakes_are_refused_while_etcd_serves() -> None:
    serves("etcd")
    move = f"from-etcd {DIRECTORIES}"
    changes_nothing(f"{move} --check", "The checks passed", 0)
    changes_nothing(f"{move} --wal-dir --check", "needs a value", 2)
    changes_nothing(f"{move} --data-dir=", "--data-dir is missing", 2)
    changes_nothing(f"{move} --data-dir /var/lib/etcd", "does not keep its data in")
    changes_nothing(f"{move} --wal-dir ''", "Correct --wal-dir")
    assert "to the log" not in attempt(f"kelson-move {move} --wal-dir ''")[1]
    changes_nothing(f"{move} --unit other", "other.service is not installed")
    for cause, text, remedy in [
        ("mkdir -p /var/lib/kelson/member", "hold a member", "rmdir /var/lib/kelson/member"),
        ("mount -n --bind /var/lib/kelson /var/lib/kelson", "another mount", "umount -n /var/lib/kelson; rmdir /var/lib/kelson"),
        ("chmod 600 /run/etcd.log", "cannot write to the log", "chmod 666 /run/etcd.log"),
        (f"ln -s /var/lib/wal '{DATA}/member/wal'", "is a link", f"rm '{DATA}/member/wal'"),
        ("chmod 600 /etc/m.key", "/etc/m.key", "chmod 644 /etc/m.key"),
        ("systemctl stop etcd", "etcd.service is not running", "systemctl start --no-block etcd"),
    ]:
        run(cause)
        changes_nothing(move, text)
        run(remedy)
    serves("etcd")


def neighbors_are_spared() -> None:
    move = f"from-etcd {DIRECTORIES}"
    for directory, owner in [("/var/lib/kelson/db", "other"), ("/var/lib/kelson/.backups", "root"), ("/var/lib/wal/db", "other")]:
        run(f"install -d -o {owner} {directory}")
        changes_nothing(move, f"{directory} is not etcd's")
        run(f"rmdir {directory}")
    run("install -d -o etcd /var/lib/kelson/notes; mkdir /var/lib/kelson/lost+found")
    changes_nothing(f"{move} --check", "The checks passed", 0)
    run("rm -r /var/lib/kelson")

    for relation, state, status in [("RequiredBy", "active", 1), ("BoundBy", "inactive", 1), ("RequiredBy", "inactive", 0), ("WantedBy", "active", 0)]:
        run(f"echo {relation}=app.service > /run/etcd.properties; echo ActiveState={state} > /run/app.service.properties")
        changes_nothing(f"{move} --check", "app.service depends on etcd.service" if status else "The checks passed", status)
    run("rm /run/*.properties")


def an_abandoned_move_lets_etcd_start_again() -> None:
    Path("/run/countdown").write_text("3")
    attempt(f"PATH=/run/interrupters:$PATH exec kelson-move from-etcd {DIRECTORIES}")
    run("test -e /etc/systemd/system/etcd.service.d/kelson.conf; echo '# edited' > /etc/kelson/kelson.env")
    assert "already runs etcd" in run(f"kelson-move start-etcd {DIRECTORIES}")
    run("systemctl stop etcd; systemctl start --no-block etcd")
    serves("etcd")


def settings_arrive_unchanged() -> None:
    run(f"touch '{DATA}/member.pem'; kelson-move from-etcd {DIRECTORIES}; rm '{DATA}/member.pem'")
    serves("kelson")
    process = Path("/proc", Path("/run/kelson").read_text().strip())
    assert AWKWARD in (process / "cmdline").read_text().split("\0")
    variables = {f"ETCD_INITIAL_CLUSTER_TOKEN={AWKWARD}", f"ETCD_NAME={AWKWARD}", "ETCD_DATA_DIR=/var/lib/kelson", "ETCD_WAL_DIR=/var/lib/wal"}
    assert variables <= set((process / "environ").read_text().split("\0"))
    run("grep -x ReadWritePaths=-/run /etc/systemd/system/kelson.service.d/from-etcd.conf")
    assert run("stat -c %a /etc/kelson/kelson.env; cat /etc/kelson/kelson.env.old") == "600\n# edited\n"
    changes_nothing(f"from-etcd {DIRECTORIES}", "already runs Kelson", 0)


def mistakes_are_refused_while_kelson_serves() -> None:
    back = f"to-etcd {DIRECTORIES}"
    changes_nothing(f"{back} --check", "The checks passed", 0)
    changes_nothing(f"{back} -- --undo --check", "must come before", 2)
    changes_nothing(f"{back} --data-dir /var/lib/etcd", f"etcd's data was in {DATA}")
    run("mv /etc/kelson/etcd-data-dir /run")
    changes_nothing(back, "etcd-data-dir is missing")
    run("mv /run/etcd-data-dir /etc/kelson")
    changes_nothing(f"{back} --wal-dir ''", "Correct --wal-dir")
    changes_nothing(f"start-etcd {DIRECTORIES}", "Run kelson-move to-etcd first")
    changes_nothing(f"{back} -- --no-such-flag", "kelson leave would fail")
    changes_nothing(f"{back} -- /no/such/file", "/no/such/file does not exist")
    for cause, text, remedy in [
        ("chown root:keys /etc/m.key; chmod 640 /etc/m.key", "etcd's user cannot read /etc/m.key", "echo SupplementaryGroups=keys > /run/etcd.properties"),
        ("chmod 644 /etc/m.key; chmod 466 /run/etcd.log", "etcd's user cannot write to /run/etcd.log", "chmod 666 /run/etcd.log"),
        ("echo 'ExecStart={ path=/run/gone ; argv[]=etcd }' > /run/etcd.properties", "Install etcd", "rm /run/etcd.properties"),
        ("echo WantedBy=app.service > /run/kelson.properties", "app.service depends on", "echo WantedBy=multi-user.target > /run/kelson.properties"),
    ]:
        run(cause)
        changes_nothing(back, text)
        run(remedy)
        changes_nothing(f"{back} --check", "The checks passed", 0)


def the_recovery_page_finds_the_wal() -> None:
    assert "last T" in run(blocks("recovery.md")["Force a cluster by hand 1"])
    run("systemctl start --no-block kelson")
    serves("kelson")


def the_way_back_uses_the_keys_of_the_member() -> None:
    back, settings = f"to-etcd {DIRECTORIES}", Path("/etc/kelson/kelson.env")
    run("cd /etc/kelson; head -c 32 /dev/urandom | base64 > data.keys; head -c 32 /dev/urandom | base64 > other.keys")
    plain = settings.read_text()
    settings.write_text(plain + "ETCD_ENCRYPTION_KEY_FILE=/etc/kelson/data.keys\n")
    run("systemctl stop kelson; systemctl start --no-block kelson")
    serves("kelson")
    changes_nothing(f"{back} -- --encryption-key-file /etc/kelson/other.keys", "lacks a key")
    changes_nothing(f"{back} --check -- --encryption-key-file /etc/kelson/data.keys", "The checks passed", 0)
    settings.write_text(plain)
    changes_nothing(back, "runs with encryption keys")
    settings.write_text(plain + "ETCD_ENCRYPTION_KEY_COMMAND=false\n")
    changes_nothing(back, "kelson leave would fail")
    # systemd needs no quotes here.
    settings.write_text(plain + "KEYS=/etc/kelson/data.keys\nETCD_ENCRYPTION_KEY_COMMAND=cat $KEYS\n")
    run(f"install -o other /dev/null '{DATA}/neighbor'; kelson-move {back}; kelson-move start-etcd {DIRECTORIES}")
    serves("etcd")
    assert run(f"stat -c %U '{DATA}/neighbor'") == "other\n"
    run(f"rm -rf '{DATA}'/member.* '{DATA}/neighbor' /var/lib/wal/wal.*; kelson-move from-etcd {DIRECTORIES}")
    serves("kelson")


def kelson_returns_after_a_refused_conversion() -> None:
    status, output = attempt(f"kelson-move to-etcd {DIRECTORIES} -- /etc/hosts")
    assert status == 1 and "to-etcd is incomplete" in output, output
    changes_nothing(f"start-etcd {DIRECTORIES}", "Run kelson-move to-etcd first")
    run(f"kelson-move from-etcd {DIRECTORIES}")
    serves("kelson")


def interrupt_and_repeat(command: str, change: int) -> bool:
    """Kills `command` before its change of that number, and runs it again. Returns whether it made that many changes."""
    Path("/run/countdown").write_text(str(change))
    status, output = attempt(f"PATH=/run/interrupters:$PATH exec kelson-move {command} {DIRECTORIES}")
    assert status in (0, -9), output
    # A boot at this moment must not start a server without its data.
    assert Path("/var/lib/kelson/member").exists() or not Path("/etc/kelson.enabled").exists()
    assert Path(DATA, "member").exists() or Path("/etc/systemd/system/etcd.service.d/kelson.conf").exists()
    run(f"kelson-move {command} {DIRECTORIES}")
    return status != 0


def every_command_completes_after_an_interruption() -> None:
    for change in itertools.count(1):
        interrupted = [interrupt_and_repeat(command, change) for command in ("to-etcd", "start-etcd")]
        serves("etcd")
        run(f"rm -rf '{DATA}'/member.* /var/lib/wal/wal.*")
        interrupted.append(interrupt_and_repeat("from-etcd", change))
        serves("kelson")
        if not any(interrupted):
            assert change > 8, "the interruptions have no effect"
            return


def files_that_only_etcd_can_use_are_refused() -> None:
    run("cp /etc/etcd.env /etc/etcd.flags /run; install -d -o etcd /run/logs; install -m 600 -o etcd /dev/null /run/secret")
    for variable, flags, text in [
        ("", "--enable-log-rotation --log-outputs /run/logs/new.log", "cannot write to the log /run/logs/new.log"),
        ("ETCD_AUTH_ROOT_PASSWORD_FILE=/run/secret", "", "cannot read /run/secret"),
        ("", "--listen-metrics-urls unix:///run/logs/socket", "cannot create files in /run/logs"),
        ("", "--log-outputs /run/log", "cannot write to the log /run/log"),
        # The user kelson need not be able to open a file that systemd passes as standard error.
        ("", "--log-outputs /dev/stderr", None),
    ]:
        run(f"systemctl stop etcd; chown etcd /run/log; echo ' {variable}' >> /etc/etcd.env; echo ' {flags}' >> /etc/etcd.flags")
        run("systemctl start --no-block etcd")
        serves("etcd")
        changes_nothing(f"from-etcd {DIRECTORIES} --check", text or "The checks passed", 1 if text else 0)
        run("cp /run/etcd.env /run/etcd.flags /etc")
    run("systemctl stop etcd; systemctl start --no-block etcd")
    serves("etcd")


def the_data_returns_to_a_path_that_is_no_link_any_more() -> None:
    run(f"systemctl stop etcd; mv '{DATA}' /var/lib/store; ln -s /var/lib/store '{DATA}'; systemctl start --no-block etcd")
    serves("etcd")
    run(f"kelson-move from-etcd {DIRECTORIES}; rm '{DATA}'")
    serves("kelson")
    changes_nothing(f"to-etcd {DIRECTORIES} --data-dir /var/lib/store", f"etcd's data was in {DATA}")
    run(f"kelson-move to-etcd {DIRECTORIES}; kelson-move start-etcd {DIRECTORIES}; rm -rf '{DATA}'/member.* /var/lib/wal/wal.*")
    serves("etcd")


def a_wal_flag_that_names_the_usual_place_moves_with_the_member() -> None:
    run(f"""systemctl stop etcd; cp /etc/etcd.env /etc/etcd.flags /run; mv /var/lib/wal '{DATA}/member/wal'
        sed -i s,ETCD_WAL_DIR=var/lib/wal,, /etc/etcd.env; printf %s " --wal-dir '{DATA}/member/wal'" >> /etc/etcd.flags
        systemctl start --no-block etcd""")
    serves("etcd")
    run(f"kelson-move from-etcd --data-dir '{DATA}'")
    serves("kelson")
    run(f"kelson-move to-etcd --data-dir '{DATA}'; kelson-move start-etcd --data-dir '{DATA}'; rm -rf '{DATA}'/member.*")
    serves("etcd")
    run(f"systemctl stop etcd; cp /run/etcd.env /run/etcd.flags /etc; mv '{DATA}/member/wal' /var/lib; systemctl start --no-block etcd")
    serves("etcd")


def only_the_configuration_file_counts_if_etcd_has_one() -> None:
    run(f"systemctl stop etcd; cp /etc/etcd.env /etc/etcd.flags /run; mv /var/lib/wal '{DATA}/member/wal'")
    Path("/etc/etcd.yaml").write_text(f"name: from-the-file\ndata-dir: {DATA}\nwal-dir: {DATA}/member/wal\nelection-timeout: 500\n")
    Path("/etc/etcd.env").write_text("ETCD_NAME=ignored ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:9")
    Path("/etc/etcd.flags").write_text("--config-file etc/etcd.yaml --quota-backend-bytes 1")
    run("systemctl start --no-block etcd")
    serves("etcd")
    move = f"from-etcd --data-dir '{DATA}'"
    run("sleep 4; touch /etc/etcd.yaml")
    changes_nothing(move, "has changed since etcd started")
    run("systemctl stop etcd; systemctl start --no-block etcd")
    serves("etcd")
    assert "--quota-backend-bytes ETCD_" in run(f"kelson-move {move}")
    serves("kelson")
    assert "from-the-file" in run("kelson member list")
    run(f"kelson-move to-etcd --data-dir '{DATA}'; kelson-move start-etcd --data-dir '{DATA}'; rm -rf '{DATA}'/member.*")
    serves("etcd")
    run(f"systemctl stop etcd; cp /run/etcd.env /run/etcd.flags /etc; mv '{DATA}/member/wal' /var/lib; systemctl start --no-block etcd")
    serves("etcd")


def a_path_that_the_unit_hides_is_refused() -> None:
    run("mount -n -t tmpfs -o mode=755 home /home; mv /etc/m.crt /home; ln -s /home/m.crt /etc; echo ProtectHome=yes > /run/kelson.properties")
    changes_nothing(f"from-etcd {DIRECTORIES}", "kelson.service cannot see /etc/m.crt")
    run("rm /etc/m.crt /run/kelson.properties; mv /home/m.crt /etc; umount -n /home")


def a_data_directory_on_a_shared_disk_is_bound_to_kelsons() -> None:
    run(f"install -d -m 700 -o other /var/lib/etcd/db; install -d /var/lib/kelson; mount -n --bind '{DATA}' /var/lib/kelson")
    run(f"kelson-move from-etcd {DIRECTORIES}")
    serves("kelson")
    run(f"kelson-move to-etcd {DIRECTORIES}; kelson-move start-etcd {DIRECTORIES}; rm -rf '{DATA}'/member.* /var/lib/wal/wal.*")
    serves("etcd")
    assert run("stat -c %U /var/lib/etcd/db; rmdir /var/lib/etcd/db; umount -n /var/lib/kelson") == "other\n"


def neither_server_starts_without_the_disk_of_the_data() -> None:
    run(f"""kelson-move to-etcd {DIRECTORIES}; kelson-move start-etcd {DIRECTORIES}; rm -rf '{DATA}'/member.* /var/lib/wal/wal.*""")
    serves("etcd")
    run("""systemctl stop etcd; cd /var/lib; mv etcd disk; mv wal disk; mkdir etcd; chmod 700 disk
        mount -n --bind disk etcd; mount -n --bind disk kelson
        sed -i s,var/lib/wal,/var/lib/disk/wal, /etc/etcd.env; systemctl start --no-block etcd""")
    serves("etcd")
    directories = "--data-dir '/var/lib/kelson/my data' --wal-dir /var/lib/disk/wal"
    run(f"kelson-move from-etcd {directories}; umount -n /var/lib/etcd")
    serves("kelson")
    run("grep -x AssertPathIsMountPoint=/var/lib/kelson /etc/systemd/system/kelson.service.d/from-etcd.conf")
    changes_nothing(f"to-etcd {directories}", "Mount its disk there")
    run(f"mount -n --bind /var/lib/disk /var/lib/etcd; kelson-move to-etcd {directories}; kelson-move start-etcd {directories}")
    serves("etcd")


def run_inside() -> None:
    create_machine()
    for test in (
        mistakes_are_refused_while_etcd_serves,
        neighbors_are_spared,
        a_path_that_the_unit_hides_is_refused,
        files_that_only_etcd_can_use_are_refused,
        only_the_configuration_file_counts_if_etcd_has_one,
        a_data_directory_on_a_shared_disk_is_bound_to_kelsons,
        the_data_returns_to_a_path_that_is_no_link_any_more,
        a_wal_flag_that_names_the_usual_place_moves_with_the_member,
        an_abandoned_move_lets_etcd_start_again,
        settings_arrive_unchanged,
        mistakes_are_refused_while_kelson_serves,
        the_recovery_page_finds_the_wal,
        the_way_back_uses_the_keys_of_the_member,
        kelson_returns_after_a_refused_conversion,
        every_command_completes_after_an_interruption,
        neither_server_starts_without_the_disk_of_the_data,
    ):
        try:
            test()
        except AssertionError:
            print(Path("/run/log").read_text()[-3000:])
            raise
        print(f"{test.__name__}: ok")


def main() -> None:
    if os.getpid() == 1:
        return run_inside()
    if "KELSON" not in os.environ or sys.argv[1:]:
        sys.exit(__doc__)
    os.environ.setdefault("KELSON_ETCD_DIR", str(ROOT / "target/peers"))
    variables = {name: str(Path(os.environ[name]).resolve()) for name in ("KELSON", "KELSON_ETCD_DIR")}
    command = ["unshare", "-nmpf", "--mount-proc", "--kill-child", sys.executable, "-uB", Path(__file__).resolve()]
    with tempfile.TemporaryDirectory(prefix="kelson-move-") as scratch:
        sys.exit(subprocess.run(command, cwd=scratch, env=variables | {"PATH": os.environ["PATH"]}, umask=0o022, check=False).returncode)


if __name__ == "__main__":
    main()
