"""Moves from Debian's real etcd-server package, through its updates, its purge and reboots. See docs/migration.md."""

import pytest

from e2e.lab.pages import blocks
from e2e.lab.site import expect
from e2e.migration.layouts import Debian, user_of_member, write_unit
from e2e.packages import dpkg
from e2e.packages.building import package_under_test

pytestmark = pytest.mark.release

# A flag and a variable that systemd reads back only if kelson-move quotes them correctly.
QUOTED_SETTINGS = """DAEMON_ARGS='{flags} "--initial-cluster-token=a $b"'
ETCD_HOST_WHITELIST="*,it's"
"""
# The key is below /home, which Kelson's own unit hides, and only etcd's user can read it.
PRIVATE_KEY = """install -d -m 700 -o etcd /home/keys
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=m -keyout /home/keys/m.key -out /home/keys/m.crt
chown etcd /home/keys/*
printf '%s\\n' ETCD_CERT_FILE=/home/keys/m.crt ETCD_KEY_FILE=/home/keys/m.key >> /etc/default/etcd
sed -i 's|--listen-client-urls=|&https://127.0.0.1:2389,|' /etc/default/etcd"""
INHERITED = "systemctl show --property User,Nice,LimitNOFILE,ProtectSystem,ProtectHome,CapabilityBoundingSet,SystemCallFilter,NoNewPrivileges {}"


def test_the_script_moves_a_member_whose_package_is_updated_and_purged(lab):
    layout = Debian(lab, 1)
    (host,) = layout.members
    dpkg.install(host, package_under_test())
    flags = host.run('. /etc/default/etcd; printf %s "$DAEMON_ARGS"')
    host.run(f"cat >> /etc/default/etcd << 'END'\n{QUOTED_SETTINGS.format(flags=flags)}END\nsystemctl restart etcd")
    layout.serves("etcd")

    def follow(block, flags=""):
        """Runs each command of a block twice, because each must be safe to repeat."""
        commands = "".join(f"{line} {flags}\n" * 2 for line in blocks("migration-by-hand.md")[block].splitlines())
        return host.run(f"DATA_DIR={layout.data_dir} WAL_DIR=\n{commands}")

    expect("The checks passed", follow("kelson-move 1", "--check"))
    layout.serves("etcd")
    follow("kelson-move 1")
    layout.serves("kelson")
    settings = host.run(f"cat /proc/{host.member_pid()}/cmdline /proc/{host.member_pid()}/environ").split("\0")
    assert {"--initial-cluster-token=a $b", "ETCD_HOST_WHITELIST=*,it's"} <= set(settings)

    # To dpkg, installing the same version again is an update. The package then restarts etcd's unit.
    dpkg.install(host, dpkg.debians_etcd())
    layout.serves("kelson")
    host.reboot()
    layout.serves("kelson")
    host.run("cp /etc/default/etcd /root; dpkg --purge etcd-server")
    layout.serves("kelson")
    host.run("systemctl restart kelson")
    layout.serves("kelson")

    dpkg.install(host, dpkg.debians_etcd())
    host.run("cp /root/etcd /etc/default")
    layout.serves("kelson")
    follow("kelson-move 2")
    layout.serves("etcd")


def test_an_adopted_member_inherits_the_sandbox_and_survives_reboots(lab):
    layout = Debian(lab, 1)
    (host,) = layout.members
    write_unit(host, "etcd.service.d/local.conf", "[Service]\nNice=-5\nProtectSystem=full\n")
    host.run(f"{PRIVATE_KEY}; systemctl restart etcd")
    layout.serves("etcd")
    for flags, user in (("--in-place", "etcd"), ("", "kelson")):
        layout.run(f"{layout.adopt} {flags}")
        layout.serves("kelson")
        assert user_of_member(host) == user
        findings = host.run("systemd-analyze verify --man=no kelson.service")
        assert "kelson" not in findings, findings
        if user == "etcd":
            assert host.run(INHERITED.format("kelson")) == host.run(INHERITED.format("etcd"))
        host.reboot()
        host.run("systemctl start etcd")
        layout.serves("kelson")

        layout.run("kelson cluster leave prod --yes")
        layout.serves("etcd")
        host.reboot()
        host.run("systemctl start kelson")
        layout.serves("etcd")
