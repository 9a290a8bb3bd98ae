# shellcheck shell=sh
# How a member that systemd runs is located, started and stopped. machine.sh lists the functions that it needs from here.
# machine.rs also sets NEEDRESTART_TEXT, the variables of drop_ins.rs, and HAS_INSTANCE, which is empty unless the member has
# --self-add-instance.

# shellcheck disable=SC2153  # UNITS comes from drop_ins.rs
DROP_IN=$UNITS/kelson.service.d/removed.conf
# The Debian package installs the same file.
NEEDRESTART=/etc/needrestart/conf.d/kelson.conf

# Descriptor 9 holds the lock, which no process of the service may inherit.
manage() { systemctl "$@" 9<&- < /dev/null; }

property() { printf '%s\n' "$UNIT" | sed -n "s/^$1=//p"; }

# Sets UNIT, BINARY, the service's OWNER and GROUP, and for a running member PID and PROCESS. PROCESS stays unique when the kernel uses a pid again.
inspect() {
  UNIT=$(manage show --property=MainPID,ExecStart,UnitFileState,Environment,EnvironmentFiles,User,Group,Job kelson 2> /dev/null || true)
  OWNER=kelson GROUP=kelson
  if [ -n "$(property ExecStart)" ]; then
    OWNER=$(property User) GROUP=$(property Group)
    OWNER=${OWNER:-root}
    GROUP=${GROUP:-$(id -g -n "$OWNER" 2> /dev/null || echo "$OWNER")}
  fi
  BINARY=$(property ExecStart | sed -n 's|^{ path=\(/[^ ]*/kelson\) .*|\1|p' | head -n 1)
  if [ -z "$BINARY" ]; then
    BINARY=/usr/local/bin/kelson
    if [ ! -x $BINARY ] && [ -x /usr/bin/kelson ]; then BINARY=/usr/bin/kelson; fi
  fi
  PID=$(property MainPID)
  if [ "${PID:-0}" = 0 ]; then PID=$(owner_of_data); fi
  PROCESS=
  if [ -n "$PID" ] && STARTED=$(cut -d ' ' -f 22 "/proc/$PID/stat" 2> /dev/null); then PROCESS=$PID:$STARTED; fi
}

# Prints the pid of a member that has the data open, also if systemd has not started it.
owner_of_data() {
  [ -e "$DATA_DIR/member/lock" ] || return 0
  grep -l -s -x kelson /proc/[0-9]*/comm | while read -r NAME; do
    for DESCRIPTOR in "${NAME%/comm}"/fd/*; do
      # shellcheck disable=SC3013  # POSIX has -ef since 2024, and dash, bash and BusyBox have had it for long
      if [ "$DESCRIPTOR" -ef "$DATA_DIR/member/lock" ]; then basename "${NAME%/comm}" && break 2; fi
    done
  done
}

has_unit() {
  [ -e "$UNITS/kelson.service" ] || [ -e /usr/lib/systemd/system/kelson.service ] || [ -e /lib/systemd/system/kelson.service ] ||
    [ -n "$(property ExecStart)" ]
}

# A member that has learned of its removal exits with 0, and leaves this file. If several such members were started again, by systemd
# or by a boot, they could form a second cluster. The drop-in also covers a unit that the operator has written.
# A member with --self-add-instance obeys that file itself, and must start in order to join again.
print_drop_in() {
  [ -n "$HAS_INSTANCE" ] || printf '[Unit]\nConditionPathExists=!%s\n\n' "$DATA_DIR/member/removed"
  printf '[Service]\nRestartPreventExitStatus=0\n'
}

# An existing file is kept, because the administrator may have edited it.
lacks_needrestart_exemption() { [ -d "${NEEDRESTART%/*}" ] && [ ! -e $NEEDRESTART ]; }

print_block() { # PATH
  # shellcheck disable=SC2059  # the format is a constant of drop_ins.rs
  printf "$BLOCK_FORMAT" "$1"
}

# --- Reading

print_service() {
  command -v systemctl > /dev/null || fail "the host has no systemctl, but 'kelson cluster' needs systemd"
  inspect
  STATE=$(manage is-active kelson || true)
  echo "state $STATE"
  if [ -n "$(property Job)" ]; then echo has_job; fi
  echo "enablement $(property UnitFileState)"
  echo "binary $BINARY"
  if [ -x "$BINARY" ]; then stat -L -c 'binary_stamp %d:%i:%s:%Y' "$BINARY"; fi
  if [ -x "$BINARY.new" ]; then stat -c 'upload_stamp %d:%i:%s:%Y' "$BINARY.new"; fi
  if id "$OWNER" > /dev/null 2>&1; then echo has_user; fi
  if has_unit; then echo has_unit; fi
  if [ -e "$UNITS/kelson.service.d/$BLOCK_OF_KELSON" ]; then echo is_etcds; fi
  if [ -e "$CONFIG/etcd-image" ]; then echo was_static_pod; fi
  # A mirror may have given the image any name.
  POD_IMAGE='image:.*kelson'
  if [ -e /var/lib/etcd/member/identity ]; then POD_IMAGE=image:; fi
  if ! has_unit && grep -q -s "$POD_IMAGE" /etc/kubernetes/manifests/etcd.yaml "$BASE/etcd.parked.yaml"; then echo has_kelsons_pod; fi
  if [ "$(cat "$DROP_IN" 2> /dev/null)" != "$(print_drop_in)" ]; then echo lacks_drop_in; fi
  if lacks_needrestart_exemption; then echo lacks_needrestart_exemption; fi
  print_unit_settings
  # While systemd keeps starting the member, a listener may be its own.
  case $PROCESS:$STATE in :inactive | :failed | :unknown | :) ss -H -l -t -n 2> /dev/null | awk '{ print "listener", $4 }' ;; esac
  [ -n "$PROCESS" ] || return 0
  encoded_if_readable environment "/proc/$PID/environ"
  # shellcheck disable=SC3013  # as above
  if [ -e "/proc/$PID/exe" ] && ! [ "/proc/$PID/exe" -ef "$BINARY" ] && ! cmp -s "/proc/$PID/exe" "$BINARY"; then echo runs_other_binary; fi
}

print_unit_settings() {
  property ExecStart | sed -n 's|^{ path=\(/[^ ]*/\)\{0,1\}kelson ; argv\[\]=[^ ]* \([^;]*\) ; .*|unit_arguments \2|p' | head -n 1
  property Environment | sed 's/^/unit_environment /'
  for FILE in $(property EnvironmentFiles); do
    case $FILE in
      "$CONFIG/kelson.env") echo reads_settings ;;
      /*) encoded_if_readable unit_file "$FILE" ;;
    esac
  done
  if [ -n "$(property ExecStart)" ]; then echo has_loaded_unit; fi
}

print_last_log_line() {
  journalctl --quiet --no-pager --output=cat --lines=1 _SYSTEMD_UNIT=kelson.service 2> /dev/null || true
}

# The sandbox of the running member proves nothing, because its restart may bring another.
check_directory() { # PATH
  case $1 in /*) ;; *) return 0 ;; esac
  [ -n "$PROCESS" ] && command -v setpriv > /dev/null || return 0
  PLACE=$1
  until [ -e "$PLACE" ]; do PLACE=$(dirname "$PLACE"); done
  IDS=$(awk '/^Uid:/ { print "--reuid", $3 } /^Gid:/ { print "--regid", $3 }' "/proc/$PID/status")
  # shellcheck disable=SC2016,SC2086  # the inner shell expands its argument, and IDS has several words
  VERDICT=$(setpriv $IDS --init-groups sh -c '[ -d "$1" ] && [ -w "$1" ] || echo denied' check "$PLACE" 2> /dev/null < /dev/null) || true
  [ -z "$VERDICT" ] || echo "the service's user cannot write into $PLACE. Create $1 on the host, and give it to that user"
}

# --- Installing

begin_step() {
  share_lock
  inspect
}

upload() { # SHA256, and the binary as standard input
  (umask 022 && mkdir -p "$(dirname "$BINARY")")
  trap 'rm -f "$BINARY.part"' EXIT
  cat > "$BINARY.part"
  chmod 0755 "$BINARY.part"
  check_binary "$BINARY.part" "$1"
  sync "$BINARY.part"
  mv -f "$BINARY.part" "$BINARY.new"
}

install_binary() {
  if [ -d "$FORMER" ] && [ -e "$BINARY" ] && [ ! -e "$BINARY.former" ]; then ln "$BINARY" "$BINARY.former"; fi
  mv -f "$BINARY.new" "$BINARY"
}

create_group() { getent group "$1" > /dev/null || groupadd --system "$1"; }

create_user() { # USER GROUP
  create_group "$2"
  id "$1" > /dev/null 2>&1 || useradd --system --gid "$2" --home-dir /var/lib/kelson --no-create-home --shell /usr/sbin/nologin "$1"
}

# Gives a machine that joins an adopted cluster the user of the others. The playbook that has installed etcd keeps giving the keys
# and the data to that user, which would stop a member with any other. A machine that was moved itself keeps its own drop-in.
inherit_user() { # UNIT_TEXT DROP_IN_TEXT
  INHERITED=$UNITS/kelson.service.d/$INHERITED_DROP_IN
  [ -e "$INHERITED" ] || write_unit "$INHERITED" "$2"
  has_unit || write_unit "$UNITS/kelson.service" "$1"
  inspect
  create_user "$OWNER" "$GROUP"
  FURTHER_GROUPS=$(sed -n 's/^SupplementaryGroups=//p' "$INHERITED")
  for NAME in $FURTHER_GROUPS; do create_group "$NAME"; done
}

install_service() { # UNIT_TEXT
  if [ "$OWNER" = kelson ]; then create_user kelson kelson; fi
  id "$OWNER" > /dev/null 2>&1 || fail "its unit names the user $OWNER, who does not exist"
  install -d -m 0750 -g "$GROUP" "$CONFIG"
  has_unit || write_unit "$UNITS/kelson.service" "$1"
  install_drop_in
  exempt_from_needrestart
}

install_drop_in() { write_unit "$DROP_IN" "$(print_drop_in)"; }

exempt_from_needrestart() {
  if lacks_needrestart_exemption; then write_file $NEEDRESTART "$NEEDRESTART_TEXT"; fi
}

write_unit() { # PATH TEXT
  [ "$(cat "$1" 2> /dev/null)" != "$2" ] || return 0
  write_file "$1" "$2"
  manage daemon-reload
}

# The file is synced, because a power loss could otherwise leave an empty drop-in, which blocks nothing.
write_file() { # PATH TEXT
  PLACE=$(dirname "$1")
  make_directory "$PLACE" -m 0755
  printf '%s\n' "$2" > "$1.part"
  chmod 0644 "$1.part"
  sync "$1.part"
  mv -f "$1.part" "$1"
  sync "$PLACE" "$PLACE/.."
}

# --- Starting and stopping

# Gives the service its directories. The unit's sandbox lets it write only to /var/lib/kelson.
prepare_directories() {
  OUTSIDE=
  for DIRECTORY in $DATA_DIR $WAL_DIR; do
    [ -d "$DIRECTORY" ] || make_directory "$DIRECTORY" -m 0700 -o "$OWNER" -g "$GROUP"
    [ "$(stat -L -c %U "$DIRECTORY")" = "$OWNER" ] || has_data || chown "$OWNER:$GROUP" "$DIRECTORY"
    case $DIRECTORY/ in /var/lib/kelson/*) ;; *) OUTSIDE="$OUTSIDE -$DIRECTORY" ;; esac
  done
  [ -z "$OUTSIDE" ] || write_unit "$UNITS/kelson.service.d/directories.conf" "$(printf '[Service]\nReadWritePaths=%s' "${OUTSIDE# }")"
}

stop() {
  manage stop kelson
  inspect
  [ -z "$PROCESS" ] || fail "the process $PID has the data open, but systemd does not manage it. Stop that process"
}

# Prints the name of each unit that a move has blocked. The `kelson-move` of release 0.8.0 and earlier records it nowhere else.
print_blocked_units() {
  for BLOCK in "$UNITS"/*.service.d/"$BLOCK_OF_ETCD"; do
    if grep -q -s -x -F "$(print_block "$BLOCK" | tail -n 1)" "$BLOCK"; then basename "${BLOCK%/*}" .service.d; fi
  done
}

# The playbook of a cluster that has moved from etcd may install etcd on a machine that has joined since.
block_etcd() {
  ETCD_UNIT=$(grep -s -x '[[:alnum:]][[:alnum:]_.@:-]*' "$CONFIG/etcd-unit") || return 0
  BLOCK=$UNITS/$ETCD_UNIT.service.d/$BLOCK_OF_ETCD
  write_unit "$BLOCK" "$(print_block "$BLOCK")"
}

prepare_start() {
  prepare_directories
  block_etcd
  start_at_boot
  stop
  allow_start
}

start_at_boot() { manage enable --quiet kelson; }

launch() { manage start --no-block kelson; }

start() {
  prepare_start
  launch
}

roll_back() { # KEY_FILE
  manage stop kelson
  put_former_back "$1"
  if [ -e "$BINARY.former" ]; then mv -f "$BINARY.former" "$BINARY"; fi
  HAS_INSTANCE=$(sed -n 's/^ETCD_SELF_ADD_INSTANCE=//p' "$CONFIG/kelson.env" | tail -n 1 | tr -c -d '[:alnum:]')
  install_drop_in
  drop_former
  launch
}

# The shutdown may end this session before the command returns, so only a refusal is reported.
request_reboot() {
  CAUSE=$(manage reboot 2>&1) || printf '%s\n' "$CAUSE"
}

halt() {
  has_unit || return 0
  manage disable --quiet kelson
  stop
}
