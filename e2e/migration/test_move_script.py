"""deploy/systemd/kelson-move on one host: its refusals, unusual settings and mounts, and an interruption before each change."""

import itertools

import pytest

from e2e.lab.pages import blocks
from e2e.lab.site import expect
from e2e.migration.layouts import UNITS, add_dependent, remove_unit, write_unit
from e2e.migration.single_host import (
    AWKWARD,
    DATA,
    DIRECTORIES,
    FLAGS,
    VARIABLES,
    SingleHost,
)

pytestmark = pytest.mark.release

MOVE, BACK = f"from-etcd {DIRECTORIES}", f"to-etcd {DIRECTORIES}"
PASSED = "The checks passed"
BLOCK_OF_ETCD = f"{UNITS}/etcd.service.d/kelson.conf"
# Runs the real program of its name, but kills the caller instead at the change whose number is in /run/countdown.
INTERRUPTER = """#!/bin/sh
if [ "$1" != show ]; then
  echo $(($(cat /run/countdown) - 1)) > /run/countdown
  [ "$(cat /run/countdown)" != 0 ] || { kill -KILL $PPID; exit; }
fi
PATH=${PATH#*:} exec "${0##*/}" "$@"
"""
KILLED = 128 + 9


@pytest.fixture
def member(lab):
    """A member that runs etcd."""
    return SingleHost(lab)


@pytest.fixture
def moved(member):
    """A member that has moved to Kelson."""
    member.move()
    return member


def interrupt(member, command, change):
    """Runs `kelson-move`, and kills it before its change of that number. Returns whether it has come that far."""
    if not member.exists("/opt/interrupters"):
        for program in ("systemctl", "mv", "chown"):
            member.host.write(f"/opt/interrupters/{program}", INTERRUPTER, 0o755)
    status, output = member.attempt(f"echo {change} > /run/countdown; PATH=/opt/interrupters:$PATH kelson-move {command} {DIRECTORIES}")
    assert status in (0, KILLED), output
    return status == KILLED


def test_mistakes_are_refused_while_etcd_serves(member):
    member.changes_nothing(f"{MOVE} --check", PASSED, 0)
    member.changes_nothing(f"{MOVE} --wal-dir --check", "needs a value", 2)
    member.changes_nothing(f"{MOVE} --data-dir=", "--data-dir is missing", 2)
    member.changes_nothing(f"{MOVE} --data-dir /var/lib/etcd", "does not keep its data in")
    member.changes_nothing(f"{MOVE} --wal-dir ''", "Correct --wal-dir")
    assert "to the log" not in member.attempt(f"kelson-move {MOVE} --wal-dir ''")[1]
    member.changes_nothing(f"{MOVE} --unit other", "other.service is not installed")
    for cause, text, remedy in [
        ("mkdir -p /var/lib/kelson/member", "have member data", "rmdir /var/lib/kelson/member"),
        ("mount --bind /var/lib/kelson /var/lib/kelson", "another mount", "umount /var/lib/kelson; rmdir /var/lib/kelson"),
        ("chmod 600 /run/etcd.log", "cannot write to the log", "chmod 666 /run/etcd.log"),
        (f"ln -s /var/lib/wal '{DATA}/member/wal'", "is a link", f"rm '{DATA}/member/wal'"),
        ("chmod 600 /etc/m.key", "/etc/m.key", "chmod 644 /etc/m.key"),
        ("systemctl stop etcd", "etcd.service is not running", "systemctl start etcd"),
    ]:
        member.run(cause)
        member.changes_nothing(MOVE, text)
        member.run(remedy)
    member.serves("etcd")


def test_neighbors_are_spared(member):
    for directory, owner in [("/var/lib/kelson/db", "other"), ("/var/lib/kelson/.backups", "root"), ("/var/lib/wal/db", "other")]:
        member.run(f"install -d -o {owner} {directory}")
        member.changes_nothing(MOVE, f"{directory} is not etcd's")
        member.run(f"rmdir {directory}")
    member.run("install -d -o etcd /var/lib/kelson/notes; mkdir /var/lib/kelson/lost+found")
    member.changes_nothing(f"{MOVE} --check", PASSED, 0)
    member.run("rm -r /var/lib/kelson")

    for relation, action, status in [("Requires", "start", 1), ("BindsTo", "stop", 1), ("Requires", "stop", 0), ("Wants", "start", 0)]:
        add_dependent(member.host, "app", f"{relation}=etcd.service")
        member.run(f"systemctl {action} app")
        member.changes_nothing(f"{MOVE} --check", "app.service depends on etcd.service" if status else PASSED, status)


def test_a_path_that_the_unit_hides_is_refused(member):
    member.run("mv /etc/m.crt /home; ln -s /home/m.crt /etc")
    member.changes_nothing(MOVE, "kelson.service cannot see /etc/m.crt")


def test_files_that_only_etcd_can_use_are_refused(member):
    member.run("install -d -o etcd /run/logs; install -m 600 -o etcd /dev/null /run/secret; install -m 644 -o etcd /dev/null /run/output")
    for variables, flags, text in [
        ({}, "--enable-log-rotation --log-outputs /run/logs/new.log", "cannot write to the log /run/logs/new.log"),
        ({"ETCD_AUTH_ROOT_PASSWORD_FILE": "/run/secret"}, "", "cannot read /run/secret"),
        ({}, "--listen-metrics-urls unix:///run/logs/socket", "cannot create files in /run/logs"),
        ({}, "--log-outputs /run/output", "cannot write to the log /run/output"),
        # The user kelson need not be able to open a file that systemd passes as standard error.
        ({}, "--log-outputs /dev/stderr", None),
    ]:
        member.restart_etcd(VARIABLES | variables, [*FLAGS, *flags.split()], "StandardError=append:/run/output\n")
        member.changes_nothing(f"{MOVE} --check", text or PASSED, 1 if text else 0)


def test_a_log_on_dev_stderr_keeps_working(member):
    member.run("install -m 644 -o etcd /dev/null /run/output")
    member.restart_etcd(flags=[*FLAGS, "--log-outputs", "/dev/stderr"], service="StandardError=append:/run/output\n")
    member.move()


def test_only_the_configuration_file_counts_if_etcd_has_one(member):
    member.run(f"systemctl stop etcd; mv /var/lib/wal '{DATA}/member/wal'")
    member.host.write("/etc/etcd.yaml", f"name: from-the-file\ndata-dir: {DATA}\nwal-dir: {DATA}/member/wal\nelection-timeout: 500\n")
    settings = {"ETCD_NAME": "ignored", "ETCD_LISTEN_CLIENT_URLS": "http://127.0.0.1:9"}, ["--config-file", "etc/etcd.yaml", "--quota-backend-bytes", "1"]
    member.restart_etcd(*settings)
    directories = f"--data-dir '{DATA}'"
    # The start time of a process is imprecise, so the check ignores a change within the first seconds.
    member.run("sleep 4; touch /etc/etcd.yaml")
    member.changes_nothing(f"from-etcd {directories}", "has changed since etcd started")
    member.restart_etcd(*settings)
    expect("--quota-backend-bytes ETCD_", member.move(directories))
    expect("from-the-file", member.run("kelson member list"))
    member.go_back(directories)


def test_a_data_directory_on_a_shared_disk_is_bound_to_kelsons(member):
    member.run(f"install -d -m 700 -o other /var/lib/etcd/db; install -d /var/lib/kelson; mount --bind '{DATA}' /var/lib/kelson")
    member.move()
    member.go_back()
    assert member.run("stat -c %U /var/lib/etcd/db") == "other\n"


def test_the_data_returns_to_a_path_that_is_no_link_any_more(member):
    member.run(f"systemctl stop etcd; mv '{DATA}' /var/lib/store; ln -s /var/lib/store '{DATA}'")
    member.restart_etcd()
    member.run(f"kelson-move {MOVE}; rm '{DATA}'")
    member.serves("kelson")
    member.changes_nothing(f"{BACK} --data-dir /var/lib/store", f"etcd's data was in {DATA}")
    member.go_back()


def test_a_wal_flag_that_names_the_usual_place_moves_with_the_member(member):
    member.run(f"systemctl stop etcd; mv /var/lib/wal '{DATA}/member/wal'")
    member.restart_etcd({name: value for name, value in VARIABLES.items() if name != "ETCD_WAL_DIR"}, [*FLAGS, "--wal-dir", f"{DATA}/member/wal"])
    member.move(f"--data-dir '{DATA}'")
    member.go_back(f"--data-dir '{DATA}'")


def test_an_abandoned_move_lets_etcd_start_again(member):
    assert interrupt(member, "from-etcd", 3)
    assert member.exists(BLOCK_OF_ETCD)
    expect("already runs etcd", member.run(f"kelson-move start-etcd {DIRECTORIES}"))
    member.run("systemctl stop etcd; systemctl start etcd")
    member.serves("etcd")
    member.move()


def test_settings_arrive_unchanged(member):
    member.run(f"touch '{DATA}/member.pem'; kelson-move {MOVE}; rm '{DATA}/member.pem'")
    member.serves("kelson")
    process = f"/proc/{member.host.member_pid()}"
    assert AWKWARD in member.run(f"cat {process}/cmdline").split("\0")
    variables = {f"ETCD_INITIAL_CLUSTER_TOKEN={AWKWARD}", f"ETCD_NAME={AWKWARD}", "ETCD_DATA_DIR=/var/lib/kelson", "ETCD_WAL_DIR=/var/lib/wal"}
    assert variables <= set(member.run(f"cat {process}/environ").split("\0"))
    member.run(f"grep -x ReadWritePaths=-/run {UNITS}/kelson.service.d/from-etcd.conf")
    assert member.run("stat -c %a /etc/kelson/kelson.env; cat /etc/kelson/kelson.env.old") == "600\n# edited\n"
    member.changes_nothing(MOVE, "already runs Kelson", 0)


def test_mistakes_are_refused_while_kelson_serves(moved):
    moved.changes_nothing(f"{BACK} --check", PASSED, 0)
    moved.changes_nothing(f"{BACK} -- --undo --check", "must come before", 2)
    moved.changes_nothing(f"{BACK} --data-dir /var/lib/etcd", f"etcd's data was in {DATA}")
    moved.changes_nothing(f"{BACK} --wal-dir ''", "Correct --wal-dir")
    moved.changes_nothing(f"start-etcd {DIRECTORIES}", "Run kelson-move to-etcd first")
    moved.changes_nothing(f"{BACK} -- --no-such-flag", "kelson leave would fail")
    moved.changes_nothing(f"{BACK} -- /no/such/file", "/no/such/file does not exist")
    for cause, text, remedy in [
        ("mv /etc/kelson/etcd-data-dir /run", "etcd-data-dir is missing", "mv /run/etcd-data-dir /etc/kelson"),
        ("chmod 466 /run/etcd.log", "etcd's user cannot write to /run/etcd.log", "chmod 666 /run/etcd.log"),
        ("mv /usr/local/bin/etcd /opt", "Install etcd", "mv /opt/etcd /usr/local/bin"),
    ]:
        moved.run(cause)
        moved.changes_nothing(BACK, text)
        moved.run(remedy)
        moved.changes_nothing(f"{BACK} --check", PASSED, 0)

    moved.run("chown root:keys /etc/m.key; chmod 640 /etc/m.key")
    moved.changes_nothing(BACK, "etcd's user cannot read /etc/m.key")
    write_unit(moved.host, "etcd.service.d/keys.conf", "[Service]\nSupplementaryGroups=keys\n")
    moved.changes_nothing(f"{BACK} --check", PASSED, 0)

    add_dependent(moved.host, "app", "Wants=kelson.service")
    moved.changes_nothing(BACK, "app.service depends on")
    remove_unit(moved.host, "app.service")
    moved.changes_nothing(f"{BACK} --check", PASSED, 0)
    moved.go_back()


def test_the_recovery_page_finds_the_wal(moved):
    expect("last T", moved.run(blocks("by-hand.md")["Force a new cluster 1"]))
    moved.run("systemctl start kelson")
    moved.serves("kelson")


def test_the_way_back_uses_the_keys_of_the_member(moved):
    settings = moved.host.root / "etc/kelson/kelson.env"
    moved.run("for NAME in data other; do head -c 32 /dev/urandom | base64 > /etc/kelson/$NAME.keys; done")
    plain = settings.read_text()
    settings.write_text(plain + "ETCD_ENCRYPTION_KEY_FILE=/etc/kelson/data.keys\n")
    moved.run("systemctl restart kelson")
    moved.serves("kelson")
    moved.changes_nothing(f"{BACK} -- --encryption-key-file /etc/kelson/other.keys", "is missing a key")
    moved.changes_nothing(f"{BACK} --check -- --encryption-key-file /etc/kelson/data.keys", PASSED, 0)
    settings.write_text(plain)
    moved.changes_nothing(BACK, "runs with encryption keys")
    settings.write_text(plain + "ETCD_ENCRYPTION_KEY_COMMAND=false\n")
    moved.changes_nothing(BACK, "kelson leave would fail")
    # systemd needs no quotes here.
    settings.write_text(plain + "KEYS=/etc/kelson/data.keys\nETCD_ENCRYPTION_KEY_COMMAND=cat $KEYS\n")
    moved.run(f"install -o other /dev/null '{DATA}/neighbor'")
    moved.go_back()
    assert moved.run(f"stat -c %U '{DATA}/neighbor'; rm '{DATA}/neighbor'") == "other\n"
    moved.delete_old_files()
    moved.move()


def test_kelson_returns_after_a_refused_conversion(moved):
    status, output = moved.attempt(f"kelson-move {BACK} -- /etc/hosts")
    assert status == 1 and "to-etcd is incomplete" in output, output
    moved.changes_nothing(f"start-etcd {DIRECTORIES}", "Run kelson-move to-etcd first")
    moved.move()


def test_every_command_completes_after_an_interruption(moved):
    def interrupt_and_repeat(command, change):
        is_interrupted = interrupt(moved, command, change)
        # A boot at this moment must not start a server without its data.
        assert moved.exists("/var/lib/kelson/member") or not moved.is_kelson_enabled()
        assert moved.exists(f"{DATA}/member") or moved.exists(BLOCK_OF_ETCD)
        moved.run(f"kelson-move {command} {DIRECTORIES}")
        return is_interrupted

    for change in itertools.count(1):
        interrupted = [interrupt_and_repeat(command, change) for command in ("to-etcd", "start-etcd")]
        moved.serves("etcd")
        moved.delete_old_files()
        interrupted.append(interrupt_and_repeat("from-etcd", change))
        moved.serves("kelson")
        if not any(interrupted):
            break
    assert change > 8, "the interruptions have no effect"


def test_neither_server_starts_without_the_disk_of_the_data(member):
    member.run("""systemctl stop etcd; mv /var/lib/etcd /var/lib/disk; mv /var/lib/wal /var/lib/disk; chmod 700 /var/lib/disk
        for NAME in etcd kelson; do mkdir /var/lib/$NAME; mount --bind /var/lib/disk /var/lib/$NAME; done""")
    member.restart_etcd(VARIABLES | {"ETCD_WAL_DIR": "/var/lib/disk/wal"})
    directories = "--data-dir '/var/lib/kelson/my data' --wal-dir /var/lib/disk/wal"
    member.run(f"kelson-move from-etcd {directories}; umount /var/lib/etcd")
    member.serves("kelson")

    member.run("systemctl stop kelson; umount /var/lib/kelson")
    status, output = member.attempt("systemctl start kelson")
    assert status != 0 and "Assertion failed" in output, output
    member.run("mount --bind /var/lib/disk /var/lib/kelson; systemctl start kelson")
    member.serves("kelson")

    member.changes_nothing(f"to-etcd {directories}", "Mount its disk there")
    member.run("mount --bind /var/lib/disk /var/lib/etcd")
    member.go_back(directories)
