"""docs/production.md on three machines with a systemd each, and then a reboot and a power cut of all of them.

The machines are containers of systemd-nspawn. The guest itself is the workstation, and runs MinIO as the bucket.
"""

import re
import shlex
import time

from guest import Guest
from pages import blocks

ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
# What the page tells the reader to do in a later shell.
WORKSTATION = "umask 077; if cd /root/prod 2> /dev/null; then . ./cluster.env; fi\n"
PATIENT = "export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m\n"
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
  cp /etc/ssl/certs/ca-certificates.crt $DIRECTORY/root/etc/ssl/certs/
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
BUCKET_CERTIFICATES = """
mkdir -p /srv/minio/certs /srv/minio/data/backups && cd /srv/minio/certs
NEW='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc'
$NEW -subj /CN=ca -keyout ca.key -out ca.crt
$NEW -subj /CN=s3 -CA ca.crt -CAkey ca.key -keyout private.key -out public.crt \\
  -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:s3.example.com
cp ca.crt /etc/ssl/certs/ca-certificates.crt
"""
# A key is reported only after its put has been acknowledged.
WRITER = "for N in $(seq 100000); do etcdctl put /app/during-$N value > /dev/null && echo /app/during-$N; done > /run/acknowledged"


def on_machine(address: str, script: str) -> str:
    return f"ssh root@{address} {shlex.quote(script)}"


def start_machines(guest: Guest) -> None:
    guest.run(START_MACHINES)
    for address in ADDRESSES:
        guest.eventually(on_machine(address, "systemctl is-active basic.target"))


def start_bucket(guest: Guest) -> None:
    user, password = re.search(r"AWS_ACCESS_KEY_ID=(\S+) AWS_SECRET_ACCESS_KEY=(\S+)", "".join(blocks("production.md").values())).groups()
    variables = f"HOME=/srv/minio MINIO_ROOT_USER={user} MINIO_ROOT_PASSWORD={password} MINIO_UPDATE=off MINIO_BROWSER=off"
    server = "/input/minio server /srv/minio/data --certs-dir /srv/minio/certs --address 10.0.0.200:443"
    guest.run(f"systemd-run --quiet --unit minio env {variables} {server}")
    guest.eventually("curl -fsS --cacert /srv/minio/certs/ca.crt https://s3.example.com/minio/health/ready")


def follow_the_page(guest: Guest) -> None:
    # A machine with the Debian package keeps it.
    for address in ADDRESSES:
        guest.run(on_machine(address, "dpkg --install /input/kelson.deb"))
    outputs = []
    scripts = blocks("production.md")
    # There is no fourth machine, later checks need the data, and nothing starts a container again that reboots.
    for name in ("Install by hand 1", "Add a member 1", "Remove a member 1", "Start over 1", "Patch and reboot the machines 1"):
        del scripts[name]
    # WORKSTATION enters the directory.
    del scripts["Create the cluster 2"]
    # The page says to run this block twice.
    scripts["Replace the CAs 2"] = scripts["Replace the CAs 1"].replace("rotate-ca .", "rotate-ca . --force")
    for block in scripts.values():
        # The machines have only root, and there is no terminal to answer on.
        script = re.sub(r"(kelson cluster \S+)", r"\1 --yes", block.replace(" --ssh-user ubuntu", ""))
        if script.startswith("# On each machine"):
            outputs += [guest.run(on_machine(address, script)) for address in ADDRESSES]
        else:
            # etcdctl refuses a flag whose variable is set.
            patience = "" if "--dial-timeout" in script else PATIENT
            outputs.append(guest.run(WORKSTATION + patience + script))
    for text in ("Checked m1, m2, m3. Faults: 0.", "/app/greeting\nhello\n"):
        assert any(text in output for output in outputs), (text, outputs)


def check_every_member_has(guest: Guest, keys: list[str]) -> None:
    """Also checks that systemd has started each member by itself, and only once."""
    for address in ADDRESSES:
        found = guest.eventually(WORKSTATION + PATIENT + f"ETCDCTL_ENDPOINTS=https://{address}:2379 etcdctl get /app/ --prefix --keys-only")
        assert set(keys) <= set(found.split()), (address, keys, found)
        state = guest.run(on_machine(address, "systemctl show --property ActiveState,NRestarts kelson"))
        assert sorted(state.split()) == ["ActiveState=active", "NRestarts=0"], (address, state)


def prepare_workstation(guest: Guest) -> None:
    guest.run(f"""install /input/etcdctl /usr/local/bin; dpkg --install /input/kelson.deb
        printf %s {shlex.quote(SSH)} > /usr/local/bin/ssh; chmod +x /usr/local/bin/ssh""")


def run(guest: Guest) -> None:
    prepare_workstation(guest)
    guest.run(BUCKET_CERTIFICATES)
    start_machines(guest)
    start_bucket(guest)
    follow_the_page(guest)

    # The bucket stays down from here on, which must not keep a member from serving.
    guest.reboot()
    start_machines(guest)
    check_every_member_has(guest, ["/app/greeting"])

    guest.run(f"systemd-run --quiet --unit writer bash -c {shlex.quote((WORKSTATION + PATIENT + WRITER).replace('$', '$$'))}")
    guest.eventually("test $(wc -l < /run/acknowledged) -ge 5")
    time.sleep(1)
    acknowledged = guest.run("cat /run/acknowledged").split()
    guest.cut_power()
    guest.boot()
    start_machines(guest)
    check_every_member_has(guest, ["/app/greeting", *acknowledged])
