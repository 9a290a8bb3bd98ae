#!/bin/sh
# Starts the cluster for the first time: copies the files, starts every member, and waits until all of them serve.
# If it is interrupted, run it again.
set -eu
cd "$(dirname "$0")"
# shellcheck source=/dev/null
. ./cluster.env
set -f

# on NAME=ADDRESS COMMAND: runs the command on that member's machine.
on() {
  ADDRESS=${1#*=}
  ADDRESS=${ADDRESS#\[} ADDRESS=${ADDRESS%\]}
  # shellcheck disable=SC2029  # the command is meant to be expanded here
  ssh "root@$ADDRESS" "$2" < /dev/null
}

./push
for MEMBER in ${MEMBERS:?}; do
  on "$MEMBER" 'systemctl enable kelson && systemctl start --no-block kelson'
done
echo "Waiting for a quorum. If that takes more than a minute, 'journalctl -u kelson' on a machine says why."
for MEMBER in $MEMBERS; do
  on "$MEMBER" 'systemctl start kelson'
  echo "${MEMBER%%=*} serves."
done

# Records that the cluster exists, so that members which have lost their disks can never bootstrap an empty one.
umask 077
for MEMBER in $MEMBERS; do
  FILE=${MEMBER%%=*}/kelson.env
  sed 's/^ETCD_INITIAL_CLUSTER_STATE=new$/ETCD_INITIAL_CLUSTER_STATE=existing/' "$FILE" > "$FILE.new"
  mv "$FILE.new" "$FILE"
done
./push > /dev/null
echo "The cluster is running. Check it with 'kelson doctor'."
