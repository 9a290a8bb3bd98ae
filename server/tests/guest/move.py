"""The move from Debian's etcd package, an update and a purge of that package, and the way back: docs/migration.md."""

from guest import Guest
from manual import block

VARIABLES = """export DATA_DIR=/var/lib/etcd/default WAL_DIR= UNIT=/etc/systemd/system/etcd.service
export ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
"""
INSTALL_ETCD = "dpkg --install /opt/etcd/etcd-server_*.deb"


class Member:
    """The one member on the guest, and the keys that it has acknowledged."""

    def __init__(self, guest: Guest) -> None:
        self.guest = guest
        self.keys: list[str] = []

    def follow(self, text: str) -> None:
        self.guest.run(VARIABLES + block("migration.md", text))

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
    member.check("installed", "etcd")

    for _ in range(2):
        member.follow("from-etcd.conf\n  # While this file exists")
    member.check("moved", "kelson")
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
    for text in ("systemctl disable --now kelson", "kelson leave --data-dir \"$DATA_DIR\" --wal-dir \"$WAL_DIR\"\n", "OWNER="):
        member.follow(text)
    member.check("left", "etcd")
