# shellcheck shell=sh
# How a member in kubeadm's static pod is located, started and stopped. machine.sh lists the functions that it needs from here.
# The node has no `kelson`, so the temporary copy does the work; see host_migration/pod/control.rs.

BINARY=$AGENT/kelson

# Descriptor 9 holds the lock.
pod() { "$BINARY" move-agent pod "$@" 9<&- < /dev/null; }

inspect() {
  LOCATION=$(pod locate)
  # shellcheck disable=SC2034  # machine.sh reads these
  { read -r DIRECTORY && read -r OWNER GROUP PID PROCESS; } << END
$LOCATION
END
  set_config "$DIRECTORY"
}
inspect

print_service() {
  DESCRIPTION=$(pod describe)
  echo "pod $DESCRIPTION"
}

print_last_log_line() { pod last-log-line 2> /dev/null || true; }

check_directory() { pod check-directory "$1"; }

# A node that has joined since the migration has no settings yet. An empty file means the same, and a rollback can return to it.
begin_step() {
  share_lock
  install_service
  [ -e "$CONFIG/kelson.env" ] || : > "$CONFIG/kelson.env"
}

install_service() { install -d -m 0750 -g "$GROUP" "$CONFIG"; }

prepare_directories() { :; }

launch() { pod start; }

# The kubelet starts each installed manifest at boot.
start_at_boot() { :; }

start() {
  allow_start
  launch
}

roll_back() { # KEY_FILE
  put_former_back "$1"
  drop_former
  launch
}

# The kubelet would start a member again whose manifest is installed, so a stop is a halt.
stop() { halt; }

halt() { pod halt; }
