# shellcheck shell=sh
# The functions that `kelson cluster` runs as root on a member's machine. machine.rs sends this file with one call appended.
# It first sets DATA_DIR, and WAL_DIR, which is empty if the WAL is in the data directory. It also sets HAS_INSTANCE,
# which is empty unless the member has --self-add-instance, NEEDRESTART_TEXT, and the variables of drop_ins.rs.
# Each function is safe to repeat, and reports a failure in one line on standard error.
set -eu
umask 077
export LC_ALL=C PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

CONFIG=/etc/kelson
# A copy of CONFIG from before a change, until the member serves with that change.
FORMER=$CONFIG/.former
# Names the process that has started before a change which its environment does not show.
STALE=$CONFIG/.stale
INCOMING=$CONFIG/.incoming
# The name is hidden, so that neither a rollback nor `pull` copies the file.
DEPLOYMENTS=$CONFIG/.deployments
# shellcheck disable=SC2153  # UNITS comes from drop_ins.rs
DROP_IN=$UNITS/kelson.service.d/removed.conf
# The Debian package installs the same file.
NEEDRESTART=/etc/needrestart/conf.d/kelson.conf

fail() {
  echo "$1" >&2
  exit 1
}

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

has_data() {
  for FILE in "$DATA_DIR/member/identity" "$DATA_DIR/member/snap/db" "${WAL_DIR:-$DATA_DIR/member/wal}"/*.wal; do
    if [ -e "$FILE" ]; then return 0; fi
  done
  return 1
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

# Prints a line `NAME VALUE` for each fact that holds. facts.rs describes them.
print_facts() { # KEY_FILE 'ADDRESS...' FILE...
  command -v systemctl > /dev/null || fail "the host has no systemctl, but 'kelson cluster' needs systemd"
  echo "time $(date +%s)"
  print_service
  print_data
  encoded settings $CONFIG/kelson.env
  encoded keys "$CONFIG/$1"
  encoded trust_log $CONFIG/trust.log
  encoded issued $CONFIG/issued.json
  encoded peer_list $CONFIG/peer-ca.crl
  encoded_if_readable deployments $DEPLOYMENTS
  for ADDRESS in $2; do
    if command -v ip > /dev/null && ! ip route get "$ADDRESS" 2> /dev/null | grep -q '^local'; then echo "missing_address $ADDRESS"; fi
  done
  shift 2
  (cd $CONFIG && sha256sum -- "$@") 2> /dev/null | sed 's/^/digest /'
}

print_service() {
  inspect
  STATE=$(manage is-active kelson || true)
  echo "state $STATE"
  if [ -n "$(property Job)" ]; then echo has_job; fi
  echo "boot_id $(cat /proc/sys/kernel/random/boot_id 2> /dev/null)"
  echo "enablement $(property UnitFileState)"
  echo "binary $BINARY"
  if [ -x "$BINARY" ]; then stat -L -c 'binary_stamp %d:%i:%s:%Y' "$BINARY"; fi
  if [ -x "$BINARY.new" ]; then stat -c 'upload_stamp %d:%i:%s:%Y' "$BINARY.new"; fi
  if id "$OWNER" > /dev/null 2>&1; then echo has_user; fi
  if has_unit; then echo has_unit; fi
  if [ -d $FORMER ]; then echo has_former; fi
  if [ -e "$UNITS/kelson.service.d/$BLOCK_OF_KELSON" ]; then echo is_etcds; fi
  if [ -e $CONFIG/etcd-image ]; then echo is_static_pod; fi
  if [ "$(cat "$DROP_IN" 2> /dev/null)" != "$(print_drop_in)" ]; then echo lacks_drop_in; fi
  if lacks_needrestart_exemption; then echo lacks_needrestart_exemption; fi
  print_unit_settings
  # While systemd keeps starting the member, a listener may be its own.
  case $PROCESS:$STATE in :inactive | :failed | :unknown | :) ss -H -l -t -n 2> /dev/null | awk '{ print "listener", $4 }' ;; esac
  [ -n "$PROCESS" ] || return 0
  echo "process $PROCESS"
  encoded_if_readable environment "/proc/$PID/environ"
  # shellcheck disable=SC3013  # as above
  if [ -e "/proc/$PID/exe" ] && ! [ "/proc/$PID/exe" -ef "$BINARY" ] && ! cmp -s "/proc/$PID/exe" "$BINARY"; then echo runs_other_binary; fi
  if grep -q -s -x -F "$PROCESS" $STALE; then echo is_stale; fi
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

# Prints NUMBER if FILE exists, and the certificates in that file. A key in the same file stays on the machine.
print_needed_file() { # NUMBER FILE
  [ -e "$2" ] || return 0
  echo "needed_file $1 $(sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$2" 2> /dev/null | head -c 16384 | base64 | tr -d '\n')"
}

# Prints the beginning of a revocation list, which has the time of its issue. The whole list can have many megabytes.
print_list_head() { # NUMBER FILE
  echo "list_head $1 $(head -c 2048 "$2" 2> /dev/null | base64 | tr -d '\n')"
}

# Prints the file FILE of the member's directory, unless it is a link to a file outside of that.
print_own_file() { # NUMBER FILE
  case $(readlink -f "$CONFIG/$2") in "$(readlink -f $CONFIG)"/*) [ ! -f "$CONFIG/$2" ] || encoded "$1" "$CONFIG/$2" ;; esac
}

print_data() {
  if has_data; then echo has_data; fi
  if [ -e "$DATA_DIR/member.restoring" ]; then echo is_restoring; fi
  if [ -e "$DATA_DIR/member/removed" ]; then echo was_removed; fi
  encoded_if_readable identity "$DATA_DIR/member/identity"
  VOLUME=$DATA_DIR
  until [ -e "$VOLUME" ]; do VOLUME=$(dirname "$VOLUME"); done
  stat -f -c 'free_blocks %a %S %b' "$VOLUME"
  du -s -k "$DATA_DIR/member" 2> /dev/null | sed 's/^/usage /'
}

print_database() { # DIRECTORY
  if [ -e "$1/member/snap/db" ]; then echo has_database; fi
}

# Fails for a file that cannot be read. If a file of keys counted as empty, the next delivery would drop its keys.
encoded() { # NAME FILE
  [ -e "$2" ] || return 0
  CONTENTS=$(base64 "$2") || fail "cannot read $2"
  echo "$1 $(printf %s "$CONTENTS" | tr -d '\n')"
}

# A process may exit at any moment. Data whose identity is unreadable counts as incomplete, so that it can be replaced.
encoded_if_readable() { # NAME FILE
  if [ -e "$2" ]; then echo "$1 $(base64 "$2" 2> /dev/null | tr -d '\n')"; fi
}

print_last_log_line() {
  journalctl --quiet --no-pager --output=cat --lines=1 _SYSTEMD_UNIT=kelson.service 2> /dev/null || true
}

# --- The peer port

# Accepts connections at ADDRESS until `stop_listening`, and prints whether it does.
listen() { # ADDRESS
  LISTENER=
  command -v systemd-socket-activate > /dev/null || return 0
  timeout 120 systemd-socket-activate --accept --listen "$1" true > /dev/null 2>&1 < /dev/null &
  LISTENER=$!
  for _ in $(seq 50); do
    if ss -H -l -t -n 2> /dev/null | grep -q -F "$1 "; then echo listens && break; fi
    kill -0 "$LISTENER" 2> /dev/null || break
    sleep 0.1
  done
}

stop_listening() {
  cat > /dev/null
  [ -z "$LISTENER" ] || kill "$LISTENER"
}

# Prints `connected`, or why the connection has failed. It prints nothing on a machine without bash.
dial() { # HOST PORT
  command -v bash > /dev/null || return 0
  # shellcheck disable=SC2016  # the inner shell expands its arguments
  if CAUSE=$(timeout 5 bash -c ': < "/dev/tcp/$1/$2"' dial "$1" "$2" 2>&1 < /dev/null); then CAUSE=connected; fi
  echo "${CAUSE:-no response within 5 s}" | sed 's/.*: //' | head -n 1
}

# --- The destinations of backups
# Each function prints one line if the member could not write there, and nothing if it could or if that is unknown.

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

# machine.rs defines `with_settings`. Each VARIABLE names a file that the machine may not have yet.
check_bucket() { # URL [VARIABLE BASE64]...
  [ -x "$BINARY" ] || return 0
  URL=$1 COPIES='' STATUS=0
  shift
  STAGE=$(mktemp -d)
  trap 'rm -rf "$STAGE"' EXIT
  while [ $# -gt 0 ]; do
    printf %s "$2" | base64 -d > "$STAGE/$1"
    COPIES="$COPIES $1=$STAGE/$1"
    shift 2
  done
  # shellcheck disable=SC2086  # COPIES has several words
  CAUSE=$(with_settings env $COPIES timeout 40 "$BINARY" archive check "$URL" 2>&1 < /dev/null) || STATUS=$?
  # A release before 0.11.0 lacks the command, and exits with 2.
  case $STATUS in
    1) printf '%s\n' "${CAUSE#kelson archive check: }" | tail -n 1 ;;
    124) echo "$URL has not responded within 40 s" ;;
  esac
}

# --- The lock
# A run holds a shared lock that it can get only while nobody else has one. Each step holds one too, so that the next run waits
# for a step whose own run was interrupted.

take_lock() {
  mkdir -p $CONFIG
  exec 9< $CONFIG
  flock -x -w 10 9 || fail "another 'kelson cluster' command is changing this host. Wait until it ends. If its workstation is gone, the lock expires within a minute"
  flock -s 9
}

# Keeps the session, and so its lock or its agent, while a line arrives every minute.
await_silence() {
  while [ "$(timeout 60 head -n 1 | wc -l)" -eq 1 ]; do :; done
}

share_lock() {
  exec 9< $CONFIG
  flock -s 9
}

begin_step() {
  share_lock
  inspect
}

# --- The agent of `adopt` and `leave`

# Some file systems report no size, such as a tmpfs without a limit.
has_room() { # DIRECTORY BYTES
  [ "$(stat -f -c %b "$1")" -eq 0 ] || [ $(($(stat -f -c '%a * %S' "$1"))) -gt "$2" ]
}

# Stores the binary in a new directory that every user can enter, and prints that. The end of the session deletes it.
receive_agent() { # BYTES SHA256, and the binary as standard input
  AGENT=
  trap 'rm -rf "$AGENT"' EXIT
  trap 'exit 1' HUP PIPE TERM
  for PARENT in /tmp /var/tmp /usr/local/bin; do
    AGENT=$(mktemp -d "$PARENT/kelson-agent.XXXXXX" 2> /dev/null) || continue
    : > "$AGENT/kelson"
    chmod 0755 "$AGENT" "$AGENT/kelson"
    # No file is executable on a mount with noexec. The shell's builtin asks the kernel, whereas some `test` programs read only the mode.
    if [ -x "$AGENT/kelson" ] && has_room "$AGENT" "$1"; then break; fi
    rm -r "$AGENT"
    AGENT=
  done
  [ -n "$AGENT" ] || fail "neither /tmp, /var/tmp nor /usr/local/bin has room for a program of $1 bytes"
  head -c "$1" > "$AGENT/kelson"
  check_binary "$AGENT/kelson" "$2"
  echo "$AGENT"
}

# --- Installing

# The `install` of uutils applies the umask to the parents that it creates, which would lock the service out.
make_directory() { # PATH OPTION...
  (umask 022 && mkdir -p "$(dirname "$1")")
  NEW_DIRECTORY=$1
  shift
  install -d "$@" "$NEW_DIRECTORY"
}

check_binary() { # FILE SHA256
  [ "$(sha256sum < "$1")" = "$2  -" ] || fail "the upload of the binary is incomplete"
  VERSION=$("$1" --version 2>&1 < /dev/null) || true
  case $VERSION in
    *"Kelson Version: "*) ;;
    *) fail "the binary is not a build of Kelson that runs on this $(uname -s -m) host ($(echo "$VERSION" | head -n 1 | cut -c 1-200)). Pass a suitable one with --binary" ;;
  esac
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

keep_former() {
  [ ! -d $FORMER ] || return 0
  rm -rf $FORMER.part "$BINARY.former"
  mkdir $FORMER.part
  cp -a $CONFIG/* $FORMER.part
  mv $FORMER.part $FORMER
}

install_binary() {
  if [ -d $FORMER ] && [ -e "$BINARY" ] && [ ! -e "$BINARY.former" ]; then ln "$BINARY" "$BINARY.former"; fi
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
  install -d -m 0750 -g "$GROUP" $CONFIG
  has_unit || write_unit "$UNITS/kelson.service" "$1"
  install_drop_in
  exempt_from_needrestart
  rm -rf $INCOMING
  mkdir $INCOMING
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

# Writes a file that only root and the service can read. `put_in_place` renames it, so that no member reads half of one.
receive() { # FILE BASE64
  mkdir -p "$(dirname "$INCOMING/$1")"
  printf %s "$2" | base64 -d > "$INCOMING/$1"
  chown "root:$GROUP" "$INCOMING/$1"
  chmod 0640 "$INCOMING/$1"
  sync "$INCOMING/$1"
}

put_in_place() { # FILE...
  for FILE; do
    make_directory "$(dirname "$CONFIG/$FILE")" -m 0750 -g "$GROUP"
    mv -f "$INCOMING/$FILE" "$CONFIG/$FILE"
  done
  rm -rf $INCOMING
  sync $CONFIG
}

write_log() { # BASE64
  [ -e $CONFIG/kelson.env ] || return 0
  receive trust.log "$1"
  put_in_place trust.log
}

write_deployments() { # SHA256, and the record as standard input
  cat > $DEPLOYMENTS.part
  [ "$(sha256sum < $DEPLOYMENTS.part)" = "$1  -" ] || fail "the record of deployments is incomplete"
  sync $DEPLOYMENTS.part
  mv -f $DEPLOYMENTS.part $DEPLOYMENTS
  sync $CONFIG
}

# Gives the machine the cluster's id, unless another run has been first.
leave_id() { # ID
  [ ! -e $CONFIG/cluster.id ] || return 0
  echo "$1" > $CONFIG/.cluster.id
  chmod 0644 $CONFIG/.cluster.id
  sync $CONFIG/.cluster.id
  mv $CONFIG/.cluster.id $CONFIG/cluster.id
}

mark_stale() { echo "$PROCESS" > $STALE; }

drop_former() { rm -rf $FORMER "$BINARY.former"; }

# The keys stay, because the member may have used the newest. So do the serial numbers and the revoked peers. The log must not show the change any more.
roll_back() { # KEY_FILE
  manage stop kelson
  rm -f "$FORMER/$1" $FORMER/issued.json $FORMER/peer-ca.crl
  [ -e $FORMER/trust.log ] || rm -f $CONFIG/trust.log
  cp -a $FORMER/. $CONFIG
  install -d -m 0750 -g "$GROUP" $CONFIG
  if [ -e "$BINARY.former" ]; then mv -f "$BINARY.former" "$BINARY"; fi
  HAS_INSTANCE=$(sed -n 's/^ETCD_SELF_ADD_INSTANCE=//p' $CONFIG/kelson.env | tail -n 1 | tr -c -d '[:alnum:]')
  install_drop_in
  drop_former
  manage start --no-block kelson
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
  ETCD_UNIT=$(grep -s -x '[[:alnum:]][[:alnum:]_.@:-]*' $CONFIG/etcd-unit) || return 0
  BLOCK=$UNITS/$ETCD_UNIT.service.d/$BLOCK_OF_ETCD
  write_unit "$BLOCK" "$(print_block "$BLOCK")"
}

# A run starts a member that has learned of its removal only if the cluster lists it. The member refuses to start until that file is renamed.
prepare_start() {
  prepare_directories
  block_etcd
  manage enable --quiet kelson
  stop
  rm -f $STALE
  [ ! -e "$DATA_DIR/member/removed" ] || mv -f "$DATA_DIR/member/removed" "$DATA_DIR/member/was-removed"
}

start() {
  prepare_start
  manage start --no-block kelson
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

# --- Data

set_aside() {
  halt
  drop_former
  has_data || return 0
  NUMBER=1
  while [ -e "$DATA_DIR/member.old.$NUMBER" ] || [ -e "${WAL_DIR:-$DATA_DIR}/wal.old.$NUMBER" ]; do NUMBER=$((NUMBER + 1)); done
  if [ -d "$WAL_DIR" ]; then
    mkdir "$WAL_DIR/wal.old.$NUMBER"
    for FILE in "$WAL_DIR"/*.wal "$WAL_DIR"/*.wal.tmp "$WAL_DIR/wal-id" "$WAL_DIR/lock"; do
      if [ -e "$FILE" ]; then mv "$FILE" "$WAL_DIR/wal.old.$NUMBER"; fi
    done
    sync "$WAL_DIR"
  fi
  if [ -e "$DATA_DIR/member" ]; then mv "$DATA_DIR/member" "$DATA_DIR/member.old.$NUMBER" && sync "$DATA_DIR"; fi
}

# For the next two functions, machine.rs defines `with_settings`, so that the tools find the member's keys.

print_log_summary() {
  SUMMARY=$(with_settings "$BINARY" wal-dump --data-dir "$DATA_DIR" --wal-dir "$WAL_DIR" --to-index 0 2>&1 > /dev/null < /dev/null) || fail "$SUMMARY"
  printf '%s\n' "$SUMMARY"
}

restore() { # FLAG..., and the snapshot as standard input
  prepare_directories
  drop_former
  with_settings "$BINARY" snapshot restore - --replace --data-dir "$DATA_DIR" --wal-dir "$WAL_DIR" "$@"
  for DIRECTORY in "$DATA_DIR/member" $WAL_DIR; do chown -R "$OWNER:$GROUP" "$DIRECTORY/"; done
}

# Starts the member once with other settings. The machine's own are back as soon as the process has read them.
force() { # BASE64
  stop
  drop_former
  rm -f "$DATA_DIR/member/forced" "$DATA_DIR/member/removed"
  prepare_directories
  mkdir -p $INCOMING
  cp -p $CONFIG/kelson.env $CONFIG/.unforced
  trap 'mv -f $CONFIG/.unforced $CONFIG/kelson.env' EXIT
  receive kelson.env "$1"
  put_in_place kelson.env
  manage start --no-block kelson
  for _ in $(seq 100); do
    inspect
    if [ -n "$PROCESS" ] && grep -q -s ETCD_FORCE_NEW_CLUSTER "/proc/$PID/environ"; then break; fi
    sleep 0.1
  done
  mv -f $CONFIG/.unforced $CONFIG/kelson.env
  trap - EXIT
  manage enable --quiet kelson
  "$BINARY" --version
}
