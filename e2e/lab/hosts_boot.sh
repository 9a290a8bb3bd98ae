#!/bin/sh
# Starts one host of a lab. hosts.py runs this script in the lab's namespaces, and explains the design.
#
#   hosts_boot.sh power DIRECTORY CGROUP ADDRESS
#
# DIRECTORY holds the host's disk, and CGROUP is its control group. The script calls itself for the `boot` stage.
set -eu
STAGE=$1 DIRECTORY=$2 CGROUP=$3 ADDRESS=$4
NAME=${DIRECTORY##*/}
ROOT=$DIRECTORY/root

# Boots the host again after each reboot. It ends when the host powers off.
power() {
  while :; do
    mkdir "$CGROUP/system"
    status=0
    (
      echo 0 > "$CGROUP/system/cgroup.procs"
      # Descriptor 3 lets the boot stage attach its cable to the lab's network.
      exec unshare --net --mount --uts --ipc --pid --cgroup --propagation slave --fork "$0" boot "$DIRECTORY" "$CGROUP" "$ADDRESS" 3< /proc/self/ns/net
    ) || status=$?
    # The kernel reports a reboot of a PID namespace as SIGHUP to its first process.
    [ "$status" = 129 ] || exit "$status"
    find "$CGROUP/system" -depth -type d -delete
  done
}

connect_network() {
  # The kernel removes the cable of the previous boot asynchronously, so it may still exist.
  nsenter --net=/proc/self/fd/3 ip link delete dev "$NAME" 2> /dev/null || true
  # With a fixed hardware address, the other hosts' ARP entries stay valid across a reboot.
  hardware=$(printf '02:00:00:00:00:%02x' "${ADDRESS##*.}")
  ip link add eth0 address "$hardware" type veth peer name "$NAME" netns /proc/self/fd/3
  nsenter --net=/proc/self/fd/3 ip link set dev "$NAME" master bridge0 up
  printf '%s\n' 'link set lo up' "address add $ADDRESS/24 dev eth0" 'link set eth0 up' | ip -batch -
  exec 3<&-
}

mount_disk() {
  mount -n --bind "$ROOT" "$ROOT"
  # Without `volatile`, each shutdown would wait for all dirty pages of the real file system. That option needs an empty work directory.
  rm -rf "$DIRECTORY/usr.work"
  mkdir "$DIRECTORY/usr.work"
  mkdir -p "$DIRECTORY/usr.local"
  mount -n --bind "$ROOT/usr/local" "$DIRECTORY/usr.local"
  (cd "$DIRECTORY" && mount -n -t overlay -o lowerdir=/usr,upperdir=usr.upper,workdir=usr.work,volatile overlay "$ROOT/usr")
  mount -n --bind "$DIRECTORY/usr.local" "$ROOT/usr/local"
  mount -n --rbind "$DIRECTORY/../../shared" "$ROOT/lab"
}

# The kernel is the real machine's, so a host may change only the settings that belong to its network namespace.
mount_kernel_interfaces() {
  mount -n -t proc proc "$ROOT/proc"
  mount -n --bind "$ROOT/proc/sys/net" "$ROOT/proc/sys/net"
  mount -n --rbind "$ROOT/proc/sys" "$ROOT/proc/sys"
  mount -n -o remount,bind,ro "$ROOT/proc/sys"
  for path in sysrq-trigger irq bus; do
    [ ! -e "$ROOT/proc/$path" ] || mount -n --bind -o ro "$ROOT/proc/$path" "$ROOT/proc/$path"
  done
  mount -n -t sysfs -o ro sysfs "$ROOT/sys"
  mount -n -t cgroup2 cgroup2 "$ROOT/sys/fs/cgroup"
  mount -n -t tmpfs -o mode=755 tmpfs "$ROOT/run"
  mount -n -t tmpfs -o mode=755 tmpfs "$ROOT/dev"
  cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty "$ROOT/dev"
  mkdir "$ROOT/dev/pts"
  mount -n -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts "$ROOT/dev/pts"
  ln -s pts/ptmx "$ROOT/dev/ptmx"
  cat /proc/sys/kernel/random/uuid > "$ROOT/.lab/boot_id"
  mount -n --bind -o ro "$ROOT/.lab/boot_id" "$ROOT/proc/sys/kernel/random/boot_id"
}

boot() {
  rm -f "$ROOT/.lab/booted"
  connect_network
  mount_disk
  mount_kernel_interfaces
  cd "$ROOT"
  pivot_root . mnt
  umount -n --lazy /mnt
  mount -n --make-rshared /
  exec env -i container=kelson-lab setpriv --bounding-set "$DROPPED_CAPABILITIES" /lib/systemd/systemd --unit=multi-user.target
}

case $STAGE in
  power) power ;;
  boot) boot ;;
esac
