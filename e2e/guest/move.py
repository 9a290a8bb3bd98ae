"""The move from Debian's etcd package, an update and a purge of that package, and the way back: docs/migration.md."""

from guest import Guest
from pages import blocks

VARIABLES = """export DATA_DIR=/var/lib/etcd/default WAL_DIR=
export ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
"""
INSTALL_ETCD = "dpkg --install /opt/etcd/etcd-server_*.deb"
# A flag and a variable that systemd reads back only if kelson-move quotes them correctly.
QUOTED_SETTINGS = """DAEMON_ARGS='"--initial-cluster-token=a $b"'
ETCD_HOST_WHITELIST="*,it's"
"""


class Member:
    """The one member on the guest, and the keys that it has acknowledged."""

    def __init__(self, guest: Guest) -> None:
        self.guest = guest
        self.keys: list[str] = []

    def follow(self, block: str, flags: str = "") -> str:
        """Runs each command of a block twice."""
        return self.guest.run(VARIABLES + "".join(f"{line} {flags}\n" * 2 for line in blocks("migration.md")[block].splitlines()))

    def check(self, step: str, unit: str) -> None:
        """Checks that `unit` alone serves every key that was written, and writes one more."""
        found = self.guest.eventually(VARIABLES + "etcdctl get --prefix '' --keys-only").split()
        assert found == sorted(self.keys), (step, found, self.keys)
        states = self.guest.attempt("systemctl is-active etcd kelson")[1].split()
        assert [state == "active" for state in states] == [unit == "etcd", unit == "kelson"], (step, states)
        self.guest.run(VARIABLES + f"etcdctl put {step} value")
        self.keys.append(step)


def run(guest: Guest) -> None:
    member = Member(guest)
    guest.run(f"install /input/etcdctl /usr/local/bin; {INSTALL_ETCD}; dpkg --install /input/kelson.deb")
    exposure = guest.run("systemd-analyze security --threshold=30 kelson.service | tail -n 1; test ${PIPESTATUS[0]} = 0")
    print(exposure.strip())
    guest.run(f"cat >> /etc/default/etcd << 'END'\n{QUOTED_SETTINGS}\nEND\nsystemctl restart etcd")
    member.check("installed", "etcd")

    assert "The checks passed" in member.follow("kelson-move 1", "--check")
    member.check("checked", "etcd")
    member.follow("kelson-move 1")
    member.check("moved", "kelson")
    settings = guest.run("cd /proc/$(systemctl show --value --property MainPID kelson); cat cmdline environ").split("\0")
    assert {"--initial-cluster-token=a $b", "ETCD_HOST_WHITELIST=*,it's"} <= set(settings), settings
    # To dpkg, installing the same version again is an update.
    guest.run(INSTALL_ETCD)
    member.check("updated", "kelson")
    guest.reboot()
    member.check("rebooted", "kelson")
    guest.run("dpkg --purge etcd-server")
    member.check("purged", "kelson")
    guest.run("systemctl restart kelson")
    member.check("restarted", "kelson")

    guest.run(INSTALL_ETCD)
    member.check("reinstalled", "kelson")
    member.follow("kelson-move 2")
    member.check("left", "etcd")
