#!/bin/sh
# A stand-in for systemctl and journalctl on a machine of lab.py. It knows the services in /etc/systemd/system, which /run/supervise runs.
# Anything that neither the manual nor Kelson uses is an error.
set -eu
UNITS=/etc/systemd/system

# Selects the service NAME. RUN.pid holds its supervisor's pid, and RUN.result is `ready` once it has notified its manager.
use() { # NAME
  NAME=${1%.service}
  UNIT=$UNITS/$NAME.service ENABLED=$UNITS/$NAME.enabled RUN=/run/$NAME JOURNAL=/run/$NAME.journal
  [ "$NAME" != kelson ] || JOURNAL=/run/journal
}

# Sets SUPERVISOR, MAIN, RESULT and STATE.
look() {
  SUPERVISOR='' MAIN='' RESULT='' STATE=inactive
  { read -r SUPERVISOR < "$RUN.pid" || true; } 2> /dev/null
  [ -n "$SUPERVISOR" ] && [ -e "/proc/$SUPERVISOR/exe" ] || SUPERVISOR=''
  { read -r MAIN _ < "/proc/$SUPERVISOR/task/$SUPERVISOR/children" || true; } 2> /dev/null
  { read -r RESULT < "$RUN.result" || true; } 2> /dev/null
  [ -n "$SUPERVISOR" ] || return 0
  if [ -e "$RUN.stop" ]; then STATE=deactivating; elif [ "$RESULT" = ready ]; then STATE=active; else STATE=activating; fi
}

need_unit() {
  [ -e "$UNIT" ] || { echo "Unit $NAME.service not found." >&2 && exit 5; }
}

start() {
  need_unit
  look
  if [ "$STATE" = deactivating ]; then stop; fi
  [ -z "$SUPERVISOR" ] || return 0
  # shellcheck disable=SC2013  # the paths have no spaces
  for FILE in $(sed -n 's/^ConditionPathExists=!//p' "$UNIT".d/*.conf 2> /dev/null); do
    if [ -e "$FILE" ]; then return 1; fi
  done
  rm -f "$RUN.stop"
  : > "$RUN.result"
  setsid /run/supervise "$NAME" < /dev/null >> "$JOURNAL" 2>&1 &
  echo $! > "$RUN.pid"
  # systemd has created the process by the time that another command can ask for it.
  until look && { [ -n "$MAIN$RESULT" ] || [ -z "$SUPERVISOR" ]; }; do sleep 0.02; done
}

# A start whose condition fails counts as a success.
start_and_wait() {
  start || return 0
  until look && { [ -n "$RESULT" ] || [ -z "$SUPERVISOR" ]; }; do sleep 0.1; done
  [ "$RESULT" = ready ] || { echo "Job for $NAME.service failed." >&2 && exit 1; }
}

# The supervisor looks for a file, because a signal could arrive at any point of its code.
stop() {
  need_unit
  : > "$RUN.stop"
  until look && [ -z "$SUPERVISOR" ]; do sleep 0.02; done
}

show() { # PROPERTY,...
  look
  FILES=/dev/null
  for FILE in "$UNIT" "$UNIT".d/*.conf; do
    if [ -e "$UNIT" ] && [ -e "$FILE" ]; then FILES="$FILES $FILE"; fi
  done
  [ -e "$ENABLED" ] && ENABLEMENT=enabled || ENABLEMENT=disabled
  read -r MACHINE < /etc/machine-id
  # shellcheck disable=SC2086  # FILES is a list
  awk -v wanted="$1" -v pid="${MAIN:-0}" -v state="$STATE" -v enablement=$ENABLEMENT -v name="$NAME" -v machine="$MACHINE" '
    FNR == 1 { if (value["FragmentPath"]) value["DropInPaths"] = value["DropInPaths"] " " FILENAME; else value["FragmentPath"] = FILENAME }
    /^[A-Z][A-Za-z]*=/ {
      key = substr($0, 1, index($0, "=") - 1); text = substr($0, length(key) + 2); gsub(/%m/, machine, text); gsub(/%p/, name, text)
      if (key == "Environment") value[key] = value[key] " " text
      else if (key == "EnvironmentFile") { sub(/^-/, "", text); value["EnvironmentFiles"] = value["EnvironmentFiles"] text " (ignore_errors=yes) " }
      else if (key == "ExecStart") { split(text, words, " "); value[key] = "{ path=" words[1] " ; argv[]=" text " ; ignore_errors=no }" }
      else if (key != "WantedBy") value[key] = text
    }
    END {
      value["MainPID"] = pid; value["ActiveState"] = state; value["UnitFileState"] = enablement
      value["LoadState"] = value["FragmentPath"] ? "loaded" : "not-found"
      count = split(wanted, names, ",")
      for (n = 1; n <= count; n++) { text = value[names[n]]; gsub(/^ | $/, "", text); print names[n] "=" text }
    }' $FILES
}

boot() {
  for MARK in "$UNITS"/*.enabled; do
    [ -e "$MARK" ] || continue
    use "$(basename "$MARK" .enabled)"
    start || true
  done
}

# Ends every process of the machine but this one and the first. sshd accepts logins for a moment after the request, as it does under systemd.
reboot() {
  sleep 1
  for FILE in "$UNITS"/*.service; do
    [ -e "$FILE" ] || continue
    use "$(basename "$FILE")"
    stop
  done
  kill -KILL -1
  cat /proc/sys/kernel/random/uuid > /run/boot_id
  sleep 1
  /usr/sbin/sshd
  boot
}

for LAST; do :; done
use "${LAST#_SYSTEMD_UNIT=}"
WORDS=$(printf '%s' "${0##*/} $*" | sed 's/ --quiet//; s/ --no-reload//')
case ${WORDS% "$LAST"} in
  systemctl)
    case $LAST in
      reboot) setsid "$0" finish-reboot < /dev/null > /dev/null 2>&1 & ;;
      finish-reboot) reboot ;;
      boot) boot ;;
      daemon-reload) ;;
      *) echo "the stand-in does not support: $WORDS" >&2 && exit 1 ;;
    esac
    ;;
  "systemctl enable") need_unit && : > "$ENABLED" ;;
  "systemctl disable") rm -f "$ENABLED" ;;
  "systemctl enable --now") need_unit && : > "$ENABLED" && start_and_wait ;;
  "systemctl disable --now") rm -f "$ENABLED" && stop ;;
  "systemctl start --no-block") start || true ;;
  "systemctl start") start_and_wait ;;
  "systemctl restart") stop && start_and_wait ;;
  "systemctl stop") stop ;;
  "systemctl stop --no-block") need_unit && : > "$RUN.stop" ;;
  "systemctl kill --signal=KILL") look && kill -KILL "$MAIN" ;;
  "systemctl reset-failed") ;;
  "systemctl is-active") look && echo "$STATE" && { [ "$STATE" = active ] || exit 3; } ;;
  "systemctl show --property="*) show "${2#*=}" ;;
  "systemctl show --property "*) show "$3" ;;
  "journalctl -u kelson -n"*) tail -n "$4" /run/journal ;;
  "journalctl "*" --lines=1") tail -n 1 "$JOURNAL" ;;
  *) echo "the stand-in does not support: $WORDS" >&2 && exit 1 ;;
esac
