#!/bin/sh
# Copies each member's directory to /etc/kelson on its machine, where only root and the service can read it.
# Each file is renamed into place, so a running member never reads half of one. The key that encrypts a member's data
# is never taken away.
#
#   ./push [--restart] [NAME=ADDRESS...]
#
# With --restart, each member is restarted, and serves again before the next one's turn. By default, all members are meant.
set -eu
cd "$(dirname "$0")"
# shellcheck source=/dev/null
. ./cluster.env
set -f
# shellcheck disable=SC2016  # the machine's shell expands it
INSTALL='set -e
install -d -m 0750 -g kelson /etc/kelson
NEW=$(mktemp -d /etc/kelson/.push.XXXXXX)
trap "rm -rf $NEW" EXIT
cd "$NEW"
tar -x -f -
IN_USE=$(grep -s -m 1 -o -E "^[[:alnum:]+/]{43}=" /etc/kelson/data.keys || true)
DATA=$(grep -s ^ETCD_DATA_DIR= /etc/kelson/kelson.env | cut -d = -f 2- | tr -d \")
[ ! -e data.keys ] || [ ! -d "${DATA:-/var/lib/kelson}/member" ] || case $(cat data.keys) in
  *"$IN_USE"*) ;;
  *)
    echo "push: /etc/kelson/data.keys on this machine starts with a key that the new file lacks, so the data would become unreadable." >&2
    echo "Copy that file into the directory of this member. To start a new cluster instead, first delete the data on the machine." >&2
    exit 1
    ;;
esac
chown -R root:kelson .
chmod -R u=rwX,g=rX,o= .
find . -type d -exec install -d -m 0750 -g kelson /etc/kelson/{} \;
find . ! -type d | while read -r FILE; do mv -f "$FILE" "/etc/kelson/$FILE"; done'

RESTART=no
if [ "${1-}" = --restart ]; then RESTART=yes; shift; fi
CHOSEN=${*:-${MEMBERS:?}}
for MEMBER in $CHOSEN; do
  NAME=${MEMBER%%=*} ADDRESS=${MEMBER#*=}
  ADDRESS=${ADDRESS#\[} ADDRESS=${ADDRESS%\]}
  [ -f "$NAME/kelson.env" ] || { echo "push: $NAME is not the directory of a member" >&2; exit 1; }
  # shellcheck disable=SC2029  # the script is meant to be expanded here
  tar -c -f - -C "$NAME" . | ssh "root@$ADDRESS" "$INSTALL" ||
    { echo "push: stopped at $NAME. To copy to other members, name them: ./push NAME=ADDRESS" >&2; exit 1; }
  echo "Copied the files of $NAME to $ADDRESS."
  if [ "$RESTART" = yes ]; then
    ssh "root@$ADDRESS" systemctl restart kelson < /dev/null
    echo "Restarted $NAME."
  fi
done
