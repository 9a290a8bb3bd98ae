"""Three members from the Debian package, through a reboot and a power cut that loses the kernel's page cache.

The hosts are containers of systemd-nspawn, which share the guest's kernel. The guest itself is the workstation.
"""

import shlex
import time

import pytest

from e2e.guest.guest import Guest

pytestmark = pytest.mark.long

ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
WORKSTATION = """umask 077; if cd /root/prod 2> /dev/null; then . ./cluster.env; fi
export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m
"""
# ssh is not under test, and its handshake takes seconds under emulation.
SSH = """#!/bin/sh
while :; do case $1 in -o) shift 2 ;; -*) shift ;; *) break ;; esac; done
NSPAWN=$(systemctl show --value --property MainPID "machine-${1##*.}")
shift
exec nsenter --all --target "$(pgrep --parent "$NSPAWN" systemd)" env -i PATH=/usr/local/bin:/usr/bin:/usr/sbin sh -ec "$*"
"""
# Each machine's root is a layer over the base disk. Its data is on the guest's ext4.
START_MACHINES = """
ip link add lan up type bridge
ip address add 10.0.0.200/24 dev lan
mkdir -p /pristine && mount -o ro /dev/vdc /pristine
for N in 1 2 3; do
  DIRECTORY=/srv/machine-$N
  mkdir -p $DIRECTORY/{root,changes,work,data}
  mount -t overlay -o lowerdir=/pristine,upperdir=$DIRECTORY/changes,workdir=$DIRECTORY/work overlay $DIRECTORY/root
  [ -e $DIRECTORY/changes/etc/machine-id ] || systemd-id128 new > $DIRECTORY/root/etc/machine-id
  ip netns add m$N
  ip link add m$N up master lan type veth peer name eth0 netns m$N
  ip -n m$N address add 10.0.0.$N/24 dev eth0
  ip -n m$N link set eth0 up
  ip -n m$N link set lo up
  systemd-run --quiet --unit machine-$N --property Delegate=yes --property KillMode=mixed --property Type=notify \\
    systemd-nspawn --boot --quiet --keep-unit --register=no --console=passive --resolv-conf=off --notify-ready=no --machine m$N \\
    --directory $DIRECTORY/root --network-namespace-path /run/netns/m$N --bind $DIRECTORY/data:/var/lib/kelson --bind-ro /input
done
"""
# A key is reported only after its put has been acknowledged.
WRITER = "for N in $(seq 100000); do etcdctl put /app/during-$N value > /dev/null && echo /app/during-$N; done > /run/acknowledged"


def on_machine(address: str, script: str) -> str:
    return f"ssh root@{address} {shlex.quote(script)}"


def start_machines(guest: Guest) -> None:
    guest.run(START_MACHINES)
    for address in ADDRESSES:
        guest.eventually(on_machine(address, "systemctl is-active basic.target"))


def check_every_member_has(guest: Guest, keys: list[str]) -> None:
    """Also checks that systemd has started each member by itself, and only once."""
    for address in ADDRESSES:
        found = guest.eventually(WORKSTATION + f"ETCDCTL_ENDPOINTS=https://{address}:2379 etcdctl get /app/ --prefix --keys-only")
        assert set(keys) <= set(found.split()), (address, keys, found)
        state = guest.run(on_machine(address, "systemctl show --property ActiveState,NRestarts kelson"))
        assert sorted(state.split()) == ["ActiveState=active", "NRestarts=0"], (address, state)


def test_packaged_members_survive_a_reboot_and_a_power_cut(guest):
    guest.run(f"""install /input/etcdctl /usr/local/bin; dpkg --install /input/kelson.deb
        printf %s {shlex.quote(SSH)} > /usr/local/bin/ssh; chmod +x /usr/local/bin/ssh""")
    start_machines(guest)
    for address in ADDRESSES:
        guest.run(on_machine(address, "dpkg --install /input/kelson.deb"))
    guest.run(WORKSTATION + "kelson init /root/prod " + " ".join(f"m{number}={address}" for number, address in enumerate(ADDRESSES, 1)))
    assert "Checked m1, m2, m3." in guest.run(WORKSTATION + "kelson cluster apply . --yes")
    guest.run(WORKSTATION + "kelson put /app/greeting hello")

    guest.reboot()
    start_machines(guest)
    check_every_member_has(guest, ["/app/greeting"])

    guest.run(f"systemd-run --quiet --unit writer bash -c {shlex.quote((WORKSTATION + WRITER).replace('$', '$$'))}")
    guest.eventually("test $(wc -l < /run/acknowledged) -ge 5")
    time.sleep(1)
    acknowledged = guest.run("cat /run/acknowledged").split()
    guest.cut_power()
    guest.boot()
    start_machines(guest)
    check_every_member_has(guest, ["/app/greeting", *acknowledged])
