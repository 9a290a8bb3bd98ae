#!/bin/sh
# Copies each member's directory to /etc/kelson on its machine, where only root and the service can read it.
# Each file is renamed into place, so a running member never reads half of one.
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
  tar -c -f - -C "$NAME" . | ssh "root@$ADDRESS" "$INSTALL"
  echo "Copied the files of $NAME to $ADDRESS."
  if [ "$RESTART" = yes ]; then
    ssh "root@$ADDRESS" systemctl restart kelson < /dev/null
    echo "Restarted $NAME."
  fi
done
