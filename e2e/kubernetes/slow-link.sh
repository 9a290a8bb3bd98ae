#!/usr/bin/env bash
# Runs a kube-apiserver that reaches one member over a link of 10 MB/s in each direction. Its clients create 170 Secrets of
# 900 KB at once, amid lists from the store, small writes, events and watches. When more than 128 MiB are on their way to the
# store, the apiserver is paused for 10 s. The store may refuse no call and end no watch, and watchers must get every write.
# A second round has a response budget so small that lists wait for memory.
#
#   KUBE_APISERVER=<binary> KELSON=<binary> slow-link.sh [<response budget in bytes, or "default">...]
#
#   KUBE_APISERVER   1.33 or later; build-kube-apiserver.sh beside this file makes one
#   KELSON           the store; etcd serves as well, and ignores the budget
#   ARTIFACTS        optional directory that keeps the logs and metrics of each round
#
# Everything listens on the loopback of a new network namespace, which needs root or user namespaces. Takes two to three
# minutes. Exit 0: every step is ok. 1: some step failed. 2: the steps could not be run.

# The sourced files use variables of this one, and `check` calls its functions.
# shellcheck disable=SC2034,SC2317
set -u -o pipefail
export LC_ALL=C
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd) || exit 2

# shellcheck source=steps.sh
. "$HERE/steps.sh"
need_tools curl ip jq openssl python3 tc unshare
need_binaries KUBE_APISERVER KELSON

# The limit is put on the loopback device, so that must not be the machine's.
if [ "${SLOW_LINK_UNSHARED:-}" != $$ ]; then
  unshare=(unshare --net)
  [ "$EUID" = 0 ] || unshare+=(--map-root-user)
  "${unshare[@]}" true || cannot_run "no network namespace can be made"
  SLOW_LINK_UNSHARED=$$ exec "${unshare[@]}" bash "$0" "$@"
fi

make_scratch
# shellcheck source=certificates.sh
. "$HERE/certificates.sh"
# shellcheck source=members.sh
. "$HERE/members.sh"
# shellcheck source=apiserver.sh
. "$HERE/apiserver.sh"

readonly LINK_BYTES_PER_SECOND=10000000 PAUSE_SECONDS=10
readonly SECRET_BYTES=900000 LARGE_WRITES=170 IN_FLIGHT_BYTES=$((128 << 20))
readonly LISTERS=24 LISTED_SECRETS=4
readonly WRITTEN=/api/v1/namespaces/written
# The apiserver has no cache of events, so their watch is passed on to the store.
readonly RESOURCES=(secrets configmaps events)
readonly ALL_ARTIFACTS=$ARTIFACTS
MEMBERS=(a)

finish() {
  echo "slow-link: $STEPS steps, $FAILURES failed; store $("$KELSON" --version | head -n 2 | tr '\n' ' ')," \
    "apiserver $("$KUBE_APISERVER" --version)"
  [ "$FAILURES" = 0 ] && exit 0
  exit 1
}

# need <seconds> <title> <command...>: a step without which no other could work.
need() {
  until_true "$1" "${@:3}" && return
  failed "$2"
  tell_logs
  finish
}

# limit_direction <class> <dport or sport>: the queue holds 50 ms. Packets of other ports pass without a limit.
limit_direction() {
  tc class add dev lo parent 1: classid "1:$1" htb rate "${LINK_BYTES_PER_SECOND}bps" burst 64k cburst 64k quantum 65536 &&
    tc qdisc add dev lo parent "1:$1" bfifo limit $((LINK_BYTES_PER_SECOND / 20)) &&
    tc filter add dev lo parent 1: protocol ip u32 match ip "$2" "${CLIENT_PORT[a]}" 0xffff flowid "1:$1"
}

# Every kernel has Reno. BBR, the default of some, leaves much of a link unused when its acknowledgements queue behind data.
make_link() {
  ip link set lo up mtu 9000 && echo reno > /proc/sys/net/ipv4/tcp_congestion_control &&
    tc qdisc add dev lo root handle 1: htb && limit_direction 1 dport && limit_direction 2 sport
}

# carried <class>: the bytes that have passed to the store (1) or from it (2).
carried() { tc -s class show dev lo classid "1:$1" | awk '$1 == "Sent" { print $2 }'; }

# measure <moment>: keeps the metrics of the store and the apiserver in one file.
measure() {
  keep_metrics "$1" && curl -sf -m 20 "http://127.0.0.1:${METRICS_PORT[a]}/metrics" >> "$ARTIFACTS/$1.metrics"
}

# total <moment> <metric> [<regular expression for labels>...]: the sum of the samples that match all.
total() {
  awk -v name="$2" -v labels="${*:3}" '
    BEGIN { split(labels, patterns, " ") }
    $1 == name || index($1, name "{") == 1 { for (i in patterns) if ($0 !~ patterns[i]) next; sum += $NF }
    END { printf "%.0f\n", sum }' "$ARTIFACTS/$1.metrics"
}

# growth <metric> [<regular expression for labels>...]: during the load.
growth() { echo $(($(total after "$@") - $(total before "$@"))); }

has_metric() { grep -q "^$1[ {]" "$ARTIFACTS/after.metrics"; }

# calls <awk condition>: the number of such calls of the clients.
calls() { awk "{ kind = \$1; status = \$3; start = \$4; end = \$5 } $1 { n++ } END { print n + 0 }" "$ARTIFACTS/calls"; }

# A write that has timed out in the apiserver (504) is sent again, and may then find that it has happened (409).
acknowledged() { awk -v kind="$1" '$1 == kind && ($3 == 201 || $3 == 409) { print $2 }' "$ARTIFACTS/calls" | sort; }
watched() { jq -r 'select(.type == "ADDED") | .object.metadata.name' "$ARTIFACTS/$1.watch" | sort; }

# A write that has failed may have happened all the same, so a watcher may see more than is acknowledged.
watch_is_complete() { [ -n "$(acknowledged "$1")" ] && [ -z "$(comm -23 <(acknowledged "$1") <(watched "$1" | uniq -u))" ]; }

burst_is_over() { [ "$(calls 'kind == "secrets" && status != 504')" = "$LARGE_WRITES" ]; }
has_namespace() { call POST /api/v1/namespaces "{\"metadata\":{\"name\":\"$1\"}}" && [[ $CODE =~ 201|409 ]]; }
is_watched_in_store() { measure before && [ "$(total before grpc_server_started_total '"Watch"')" -gt "$1" ]; }
log_lacks() { ! grep -E "$1" "$ARTIFACTS/kube-apiserver.log" | cut -c 1-300 | sed -n 1,3p | grep .; }

# A Secret is encrypted just before it is sent to the store, and its request is counted when the store has answered.
is_flooding() {
  keep_metrics flood || return 1
  IN_FLIGHT=$(($(total flood apiserver_storage_transformation_operations_total '"to_storage"' aescbc) -
    $(total flood etcd_requests_total '"create"' secrets)))
  [ $((IN_FLIGHT * SECRET_BYTES)) -gt "$IN_FLIGHT_BYTES" ]
}
is_time_to_pause() { is_flooding || burst_is_over; }

# Prints twice a second how many requests wait for response memory.
sample_waiting() { while sleep 0.5; do member_metric a kelson_response_memory_waiting_requests; done; }

# boot <budget>: without old states in the watch cache, a list at an exact version goes to the store, on the connection that
# also has the cache's watch. Events take a new lease each second. A list may take longer than the usual minute.
boot() {
  if [ "$1" = default ]; then start_member a; else ETCD_RESPONSE_MEMORY_BYTES=$1 start_member a; fi
  need 60 "the member is healthy" all_healthy
  start_apiserver 6443 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --feature-gates=ListFromCacheSnapshot=false --lease-reuse-duration-seconds=1 --request-timeout=3m
  need 180 "the apiserver is ready" apiserver_is_ready
  need 60 "a namespace for the writes is created" has_namespace written
  need 60 "a namespace for the lists is created" has_namespace listed
}

# open_watches <resource version>: sets WATCHER, and measures the state before the load.
open_watches() {
  local resource streams
  need 20 "the metrics can be read" measure before
  streams=$(total before grpc_server_started_total '"Watch"')
  for resource in "${RESOURCES[@]}"; do
    curl -s -k -N -H "Authorization: Bearer $TOKEN" -H 'Accept: application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1' \
      "$(api_url "$WRITTEN/$resource?watch=1&resourceVersion=$1")" > "$ARTIFACTS/$resource.watch" &
    WATCHER[$resource]=$!
    STARTED+=($!)
  done
  need 60 "the watch of events reaches the store" is_watched_in_store "$streams"
}

# Sets PAUSED_AT and CONTINUED_AT, in milliseconds since 1970.
pause_apiserver() {
  kill -STOP "$API_PID"
  PAUSED_AT=$(date +%s%3N)
  sleep "$PAUSE_SECONDS"
  CONTINUED_AT=$(date +%s%3N)
  kill -CONT "$API_PID"
}

# Returns when the watchers have caught up. Sets SENT, RECEIVED, RECEIVED_EARLY (before the pause) and LOAD_SECONDS.
run_load() {
  local version clients sent received resource
  local load=(python3 "$HERE/slow_link_load.py" --port="$API_PORT" --token="$TOKEN" --bytes="$SECRET_BYTES"
    --listed="$LISTED_SECRETS" --large="$LARGE_WRITES" --listers="$LISTERS" --stop="$SCRATCH/stop")
  "${load[@]}" seed > "$ARTIFACTS/calls"
  call GET "$WRITTEN/secrets"
  version=$(json .metadata.resourceVersion)
  open_watches "$version"

  sent=$(carried 1) received=$(carried 2) LOAD_SECONDS=$SECONDS IN_FLIGHT=0
  sample_waiting > "$ARTIFACTS/waiting" &
  STARTED+=($!)
  "${load[@]}" run --version="$version" >> "$ARTIFACTS/calls" 2> "$ARTIFACTS/failures" &
  clients=$!
  STARTED+=($!)
  until_true 120 is_time_to_pause
  RECEIVED_EARLY=$(($(carried 2) - received))
  pause_apiserver
  until_true 120 burst_is_over
  touch "$SCRATCH/stop"
  wait "$clients" || failed "the clients have crashed: $(tail -n 1 "$ARTIFACTS/failures")"
  for resource in "${RESOURCES[@]}"; do
    check_soon 120 "a watcher got each of $(acknowledged "$resource" | wc -l) acknowledged $resource once" watch_is_complete "$resource"
  done
  SENT=$(($(carried 1) - sent)) RECEIVED=$(($(carried 2) - received)) LOAD_SECONDS=$((SECONDS - LOAD_SECONDS + 1))
}

link_was_used_and_limited() {
  local most=$((LOAD_SECONDS * LINK_BYTES_PER_SECOND))
  ((SENT > IN_FLIGHT_BYTES && RECEIVED > IN_FLIGHT_BYTES && SENT <= most && RECEIVED <= most))
}

# check_load <budget>: that the store was put to the test.
check_load() {
  local lists from_store across leases waiting
  check "the link carried $((SENT / 1000000)) MB to the store and $((RECEIVED / 1000000)) MB back in $LOAD_SECONDS s" \
    link_was_used_and_limited
  check "$IN_FLIGHT large writes, $((IN_FLIGHT * SECRET_BYTES >> 20)) MiB, were on their way to the store at the pause" \
    [ $((IN_FLIGHT * SECRET_BYTES)) -gt "$IN_FLIGHT_BYTES" ]
  across=$(calls "kind == \"list\" && start < $PAUSED_AT && end > $CONTINUED_AT")
  check "$across lists spanned the pause of $((CONTINUED_AT - PAUSED_AT)) ms, before which $((RECEIVED_EARLY / 1000000)) MB had come back" \
    [ $((across > 0 && RECEIVED_EARLY > SECRET_BYTES)) = 1 ]
  lists=$(calls 'kind == "list" && status == 200')
  from_store=$(growth etcd_requests_total '"list' secrets)
  check "$lists lists of $((LISTED_SECRETS * SECRET_BYTES / 1000)) KB were answered, and $from_store asked of the store" \
    [ $((lists >= LISTERS && from_store >= lists)) = 1 ]
  leases=$(growth grpc_server_handled_total '"LeaseGrant"' '"OK"')
  check "events took $leases leases" [ "$leases" -gt 0 ]
  if [ "$1" != default ] && has_metric kelson_response_memory_waiting_requests; then
    waiting=$(sort -n "$ARTIFACTS/waiting" | tail -n 1)
    check "up to ${waiting:-0} requests waited for response memory" [ "${waiting:-0}" -gt 0 ]
  fi
}

check_nothing_is_refused() {
  local count metric
  count=$(acknowledged secrets | wc -l)
  check "$count of $LARGE_WRITES large writes are acknowledged" [ "$count" = "$LARGE_WRITES" ]
  count=$(calls 'status !~ /^(200|201|409|504)$/ || (kind == "list" && status != 200)')
  check "$count of the clients' $(calls 1) calls failed; $(calls 'kind != "list" && status == 504') writes timed out and were repeated" \
    [ "$count" = 0 ]
  cut -d ' ' -f 1,3- "$ARTIFACTS/failures" | sort | uniq -c | sort -rn | sed -n 1,3p | cut -c 1-300
  count=$(total after grpc_server_handled_total '"(ResourceExhausted|Unavailable)"')
  check "the store ended $count of $(total after grpc_server_handled_total) calls with ResourceExhausted or Unavailable" \
    [ "$count" = 0 ]
  for metric in kelson_fairness_refusals_total kelson_fairness_closed_connections_total kelson_response_memory_refused_total; do
    has_metric "$metric" || continue
    count=$(total after "$metric")
    check "$metric is $count" [ "$count" = 0 ]
  done
  check "the apiserver's log has no refusal" log_lacks 'too many requests|ResourceExhausted|budget exhausted'
}

# etcd's client resumes a broken watch without a word, so only the store's count of streams shows it.
check_no_watch_is_lost() {
  local resource ended opened initialized
  for resource in "${RESOURCES[@]}"; do
    check "the watch of $resource is still open" kill -0 "${WATCHER[$resource]}"
  done
  ended=$(growth grpc_server_handled_total '"Watch"')
  opened=$(growth grpc_server_started_total '"Watch"')
  check "of $(total before grpc_server_started_total '"Watch"') watch streams to the store $ended ended, and $opened were opened anew" \
    [ "$ended $opened" = "0 0" ]
  initialized=$(growth apiserver_watch_cache_initializations_total)
  check "of $(total before apiserver_watch_cache_initializations_total) watch caches $initialized listed again" [ "$initialized" = 0 ]
  check "the apiserver's log has no broken watch" log_lacks 'Terminating all watchers|unexpected ListAndWatch error|watch chan error'
  check "it shows no inconsistency" log_is_clean
}

# round <budget>: with a new member and a new apiserver.
round() {
  local -A WATCHER
  echo "response budget: $1"
  ARTIFACTS=$ALL_ARTIFACTS/budget-$1
  mkdir -p "$ARTIFACTS" && : > "$ARTIFACTS/kube-apiserver.log"
  boot "$1"
  run_load
  need 20 "the metrics can be read" measure after
  check_load "$1"
  check_nothing_is_refused
  check_no_watch_is_lost
  { kill -KILL "${STARTED[@]}"; wait; } 2> /dev/null
  STARTED=()
  rm -rf "$SCRATCH/member-a" "$SCRATCH/stop"
}

[ $# != 0 ] || set -- default $((64 << 20))
choose_member_ports 2379 2380 2381
make_link || cannot_run "tc cannot limit the loopback device"
if ! { make_authority && make_certificates && make_apiserver_secrets; }; then cannot_run "openssl makes no certificates"; fi
for budget in "$@"; do round "$budget"; done
finish
