"""`kelson cluster adopt` and `leave` under systemd, with a reboot after each: docs/migration.md.

The guest is both the workstation and the only machine. Its etcd is Debian's, with a sandbox of its own and a key that only its user can read.
"""

from guest import Guest
from move import INSTALL_ETCD, VARIABLES, Member

# ssh is not under test, and its handshake takes seconds under emulation.
SSH = """#!/bin/sh
while :; do case $1 in -o) shift 2 ;; -*) shift ;; *) break ;; esac; done
shift
exec env -i PATH=/usr/local/bin:/usr/bin:/usr/sbin sh -ec "$*"
"""
# Kelson's own unit hides /home.
PREPARE = """install -d -m 700 -o etcd /home/keys
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=m -keyout /home/keys/m.key -out /home/keys/m.crt
chown etcd /home/keys/*
printf '%s\\n' ETCD_CERT_FILE=/home/keys/m.crt ETCD_KEY_FILE=/home/keys/m.key ETCD_ELECTION_TIMEOUT=10000 ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379 \\
  ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379,https://127.0.0.1:2389 >> /etc/default/etcd
mkdir /etc/systemd/system/etcd.service.d
printf '%s\\n' [Service] Nice=-5 ProtectSystem=full > /etc/systemd/system/etcd.service.d/local.conf
systemctl daemon-reload; systemctl restart etcd"""
INHERITED = "systemctl show --property User,Nice,LimitNOFILE,ProtectSystem,ProtectHome,CapabilityBoundingSet,SystemCallFilter,NoNewPrivileges {}"


def run(guest: Guest) -> None:
    member = Member(guest)
    guest.run(f"install /input/etcdctl /usr/local/bin; dpkg-deb --extract /input/kelson.deb /opt/kelson; {INSTALL_ETCD}")
    guest.run(f"cat > /usr/local/bin/ssh << 'END'\n{SSH}END\nchmod +x /usr/local/bin/ssh\n{PREPARE}")
    member.check("installed", "etcd")
    for flags, user in (("--in-place", "etcd"), ("", "kelson")):
        print(guest.run(VARIABLES + f"/opt/kelson/usr/bin/kelson cluster adopt prod 127.0.0.1 --yes {flags}"))
        member.check(f"moved-to-{user}", "kelson")
        assert guest.run("stat -c %U /proc/$(systemctl show --value --property MainPID kelson)").strip() == user
        assert not guest.run("systemd-analyze verify --man=no kelson.service")
        if user == "etcd":
            assert guest.run(INHERITED.format("kelson")) == guest.run(INHERITED.format("etcd"))
        guest.reboot()
        guest.run("systemctl start etcd")
        member.check(f"rebooted-as-{user}", "kelson")

        print(guest.run(VARIABLES + "/opt/kelson/usr/bin/kelson cluster leave prod --yes"))
        member.check(f"left-{user}", "etcd")
        guest.reboot()
        guest.run("systemctl start kelson")
        member.check(f"rebooted-after-{user}", "etcd")
