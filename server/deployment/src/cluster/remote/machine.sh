# shellcheck shell=sh
# The functions that `kelson cluster` runs as root on a member's machine. machine.rs sends this file, then systemd.sh or static_pod.sh,
# and then one call. It first sets DATA_DIR, WAL_DIR, which is empty if the WAL is in the data directory, and AGENT, which is the
# directory with a temporary copy of `kelson` if the machine has one.
# Each function is safe to repeat, and reports a failure in one line on standard error.
#
# Those two files differ only in how a member is located, started and stopped. Each defines:
#
#   inspect              sets BINARY, OWNER, GROUP, and for a running member PID and PROCESS
#   print_service        prints the facts about what runs the member
#   print_last_log_line
#   check_directory      says why the member could not write backups into a directory
#   begin_step           precedes each change
#   install_service      prepares the machine for the member's files
#   prepare_directories
#   start                stops the member if it runs, and starts it
#   launch               starts a stopped member
#   start_at_boot
#   roll_back            starts the member with its former files
#   stop
#   halt                 stops the member, and keeps it from starting at boot
set -eu
umask 077
export LC_ALL=C PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# Holds the lock and the cluster's id on every machine.
BASE=/etc/kelson

# Sets the directory of the member's files.
set_config() { # DIRECTORY
  CONFIG=$1
  # A copy of CONFIG from before a change, until the member serves with that change.
  FORMER=$CONFIG/.former
  # Names the process that has started before a change which its environment does not show.
  STALE=$CONFIG/.stale
  INCOMING=$CONFIG/.incoming
  # The name is hidden, so that neither a rollback nor `pull` copies the file.
  DEPLOYMENTS=$CONFIG/.deployments
}
set_config $BASE

# Prints the directory that has the member's FILE.
place_of() { # FILE
  if [ "$1" = cluster.id ]; then echo $BASE; else echo "$CONFIG"; fi
}

fail() {
  echo "$1" >&2
  exit 1
}

has_data() {
  for FILE in "$DATA_DIR/member/identity" "$DATA_DIR/member/snap/db" "${WAL_DIR:-$DATA_DIR/member/wal}"/*.wal; do
    if [ -e "$FILE" ]; then return 0; fi
  done
  return 1
}

# --- Reading

# Prints a line `NAME VALUE` for each fact that holds. facts.rs describes them.
print_facts() { # KEY_FILE 'ADDRESS...' FILE...
  echo "time $(date +%s)"
  echo "boot_id $(cat /proc/sys/kernel/random/boot_id 2> /dev/null)"
  print_service
  if [ -n "$PROCESS" ]; then echo "process $PROCESS"; fi
  if [ -n "$PROCESS" ] && grep -q -s -x -F "$PROCESS" "$STALE"; then echo is_stale; fi
  if [ -d "$FORMER" ]; then echo has_former; fi
  print_data
  encoded settings "$CONFIG/kelson.env"
  encoded keys "$CONFIG/$1"
  encoded trust_log "$CONFIG/trust.log"
  encoded issued "$CONFIG/issued.json"
  encoded peer_list "$CONFIG/peer-ca.crl"
  encoded_if_readable deployments "$DEPLOYMENTS"
  for ADDRESS in $2; do
    if command -v ip > /dev/null && ! ip route get "$ADDRESS" 2> /dev/null | grep -q '^local'; then echo "missing_address $ADDRESS"; fi
  done
  shift 2
  { (cd "$CONFIG" && sha256sum -- "$@") || true; (cd $BASE && sha256sum cluster.id); } 2> /dev/null | sed 's/^/digest /'
}

# Prints NUMBER if FILE exists, and the certificates in that file. A key in the same file stays on the machine.
print_needed_file() { # NUMBER FILE
  [ -e "$2" ] || return 0
  echo "needed_file $1 $(sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$2" 2> /dev/null | head -c 65536 | base64 | tr -d '\n')"
}

# Prints the beginning of a revocation list, which has the time of its issue. The whole list can have many megabytes.
print_list_head() { # NUMBER FILE
  echo "list_head $1 $(head -c 2048 "$2" 2> /dev/null | base64 | tr -d '\n')"
}

# Prints the file FILE of the member's directory, unless it is a link to a file outside of that.
print_own_file() { # NUMBER FILE
  PLACE=$(place_of "$2")
  case $(readlink -f "$PLACE/$2") in "$(readlink -f "$PLACE")"/*) [ ! -f "$PLACE/$2" ] || encoded "$1" "$PLACE/$2" ;; esac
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

# machine.rs defines `with_settings`. Each VARIABLE names a file that the machine may not have yet.
check_bucket() { # URL [VARIABLE BASE64]...
  [ -z "$AGENT" ] || BINARY=$AGENT/kelson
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
  case $STATUS in
    1) printf '%s\n' "${CAUSE#kelson archive check: }" | tail -n 1 ;;
    124) echo "$URL has not responded within 40 s" ;;
  esac
}

# --- The lock
# A run holds a shared lock that it can get only while nobody else has one. Each step holds one too, so that the next run waits
# for a step whose own run was interrupted.

take_lock() {
  mkdir -p $BASE
  exec 9< $BASE
  flock -x -w 10 9 || fail "another 'kelson cluster' command is changing this host. Wait until it ends. If its workstation is gone, the lock expires within a minute"
  flock -s 9
}

# Keeps the session, and so its lock or its agent, while a line arrives every minute.
await_silence() {
  while [ "$(timeout 60 head -n 1 | wc -l)" -eq 1 ]; do :; done
}

share_lock() {
  exec 9< $BASE
  flock -s 9
}

# --- The temporary copy of `kelson`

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

keep_former() {
  [ ! -d "$FORMER" ] || return 0
  rm -rf "$FORMER.part" "$BINARY.former"
  mkdir "$FORMER.part"
  cp -a "$CONFIG"/* "$FORMER.part"
  mv "$FORMER.part" "$FORMER"
}

begin_delivery() {
  rm -rf "$INCOMING"
  mkdir "$INCOMING"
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
    TARGET=$(place_of "$FILE")/$FILE
    make_directory "$(dirname "$TARGET")" -m 0750 -g "$GROUP"
    mv -f "$INCOMING/$FILE" "$TARGET"
  done
  rm -rf "$INCOMING"
  sync "$CONFIG"
}

write_log() { # BASE64
  [ -e "$CONFIG/kelson.env" ] || return 0
  receive trust.log "$1"
  put_in_place trust.log
}

write_deployments() { # SHA256, and the record as standard input
  cat > "$DEPLOYMENTS.part"
  [ "$(sha256sum < "$DEPLOYMENTS.part")" = "$1  -" ] || fail "the record of deployments is incomplete"
  sync "$DEPLOYMENTS.part"
  mv -f "$DEPLOYMENTS.part" "$DEPLOYMENTS"
  sync "$CONFIG"
}

# Gives the machine the cluster's id, unless another run has been first.
leave_id() { # ID
  [ ! -e $BASE/cluster.id ] || return 0
  mkdir -p $BASE
  echo "$1" > $BASE/.cluster.id
  chmod 0644 $BASE/.cluster.id
  sync $BASE/.cluster.id
  mv $BASE/.cluster.id $BASE/cluster.id
}

mark_stale() { echo "$PROCESS" > "$STALE"; }

drop_former() { rm -rf "$FORMER" "$BINARY.former"; }

# The keys stay, because the member may have used the newest. So do the serial numbers and the revoked peers. The log must not show the change any more.
put_former_back() { # KEY_FILE
  rm -f "$FORMER/$1" "$FORMER/issued.json" "$FORMER/peer-ca.crl"
  [ -e "$FORMER/trust.log" ] || rm -f "$CONFIG/trust.log"
  cp -a "$FORMER/." "$CONFIG"
  install -d -m 0750 -g "$GROUP" "$CONFIG"
}

# A run starts a member that has learned of its removal only if the cluster lists it. The member refuses to start until that file is renamed.
allow_start() {
  rm -f "$STALE"
  [ ! -e "$DATA_DIR/member/removed" ] || mv -f "$DATA_DIR/member/removed" "$DATA_DIR/member/was-removed"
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

# For the next three functions, machine.rs defines `with_settings`, so that the tools find the member's keys.

print_log_summary() {
  SUMMARY=$(with_settings "$BINARY" wal-dump --data-dir "$DATA_DIR" --wal-dir "$WAL_DIR" --to-index 0 2>&1 > /dev/null < /dev/null) || fail "$SUMMARY"
  printf '%s\n' "$SUMMARY"
}

print_users() {
  [ -z "$AGENT" ] || BINARY=$AGENT/kelson
  with_settings "$BINARY" move-agent users --data-dir "$DATA_DIR" --wal-dir "$WAL_DIR" < /dev/null
}

restore() { # FLAG..., and the snapshot as standard input
  prepare_directories
  drop_former
  with_settings env KELSON_ALLOW_WEAKER_AUTH=true "$BINARY" snapshot restore - --replace --data-dir "$DATA_DIR" --wal-dir "$WAL_DIR" "$@"
  for DIRECTORY in "$DATA_DIR/member" $WAL_DIR; do chown -R "$OWNER:$GROUP" "$DIRECTORY/"; done
}

# Starts the member once with other settings. The machine's own are back as soon as the process has read them.
force() { # BASE64
  stop
  drop_former
  rm -f "$DATA_DIR/member/forced" "$DATA_DIR/member/removed"
  prepare_directories
  mkdir -p "$INCOMING"
  cp -p "$CONFIG/kelson.env" "$CONFIG/.unforced"
  trap 'mv -f "$CONFIG/.unforced" "$CONFIG/kelson.env"' EXIT
  receive kelson.env "$1"
  put_in_place kelson.env
  launch
  for _ in $(seq 100); do
    inspect
    if [ -n "$PROCESS" ] && grep -q -s ETCD_FORCE_NEW_CLUSTER "/proc/$PID/environ"; then break; fi
    sleep 0.1
  done
  mv -f "$CONFIG/.unforced" "$CONFIG/kelson.env"
  trap - EXIT
  start_at_boot
}
