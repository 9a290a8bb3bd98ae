#!/usr/bin/env bash
# Shadows three etcd members, moves them to Kelson, back by `kelson leave`, and to Kelson again, all under a running
# kube-apiserver, over mutual TLS and while a client creates objects.
# No acknowledged object may be lost, and a watch that was opened on etcd must get each one once, in order.
#
#   KUBE_APISERVER=<binary> ETCD=<binary> KELSON=<binary> from-etcd.sh
#
#   KUBE_APISERVER   build-kube-apiserver.sh beside this file makes one
#   ETCD             etcd 3.5 or later
#   SHADOW=no        move without shadows
#   STOP=kill        end etcd with SIGKILL instead of SIGTERM
#   ARTIFACTS        optional directory that keeps the logs
#
# Everything listens on loopback. Exit 0: every step is ok. 1: some step failed. 2: the steps could not be run.

# The sourced files use variables of this one, and `check` calls its functions.
# shellcheck disable=SC2034,SC2317
set -u -o pipefail
export LC_ALL=C
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd) || exit 2

# shellcheck source=steps.sh
. "$HERE/steps.sh"
need_tools curl jq openssl
need_binaries KUBE_APISERVER ETCD KELSON
make_scratch
# shellcheck source=certificates.sh
. "$HERE/certificates.sh"
# shellcheck source=members.sh
. "$HERE/members.sh"
# shellcheck source=apiserver.sh
. "$HERE/apiserver.sh"

readonly MAPS=/api/v1/namespaces/default/configmaps
# Time in which every idle watch gets a progress notification. One is due every 5 to 5.5 s, but an event suppresses the next one.
readonly PROGRESS_SECONDS=12
# Interval of the apiserver's compactor. It must cover PROGRESS_SECONDS and the stop of a quorum. That stop takes about 15 s
# with SIGTERM, because each etcd member serves its watches for 7 s more.
readonly COMPACTION_SECONDS=40

finish() {
  echo "from-etcd: $STEPS steps, $FAILURES failed; apiserver $("$KUBE_APISERVER" --version); $("$ETCD" --version | head -n 1)"
  [ "$FAILURES" = 0 ] && exit 0
  tell_logs
  exit 1
}

# Creates ConfigMaps until it is told to stop, and records the name of each acknowledged one.
write() {
  local number=0 name
  while [ ! -e "$SCRATCH/stop" ]; do
    printf -v name 'map-%06d' $((number++))
    call POST "$MAPS" "{\"metadata\":{\"name\":\"$name\"},\"data\":{\"name\":\"$name\"}}"
    if [ "$CODE" = 201 ]; then echo "$name" >> "$SCRATCH/acknowledged"; else sleep 0.1; fi
  done
}

acknowledged() { wc -l < "$SCRATCH/acknowledged"; }
has_acknowledged() { [ "$(acknowledged)" -ge "$1" ]; }
has_namespace() { call GET /api/v1/namespaces/default && [ "$CODE" = 200 ]; }
watched() { jq -r '"\(.type) \(.object.metadata.name)"' "$SCRATCH/watch"; }
watch_is_complete() { cmp -s <(watched) <(sed 's/^/ADDED /' "$SCRATCH/listed"); }
nothing_is_lost() { [ -z "$(comm -23 "$SCRATCH/acknowledged" "$SCRATCH/listed")" ]; }
all_print() { [ "$(grep -l "$2" "$ARTIFACTS"/"$1"-?.log | wc -l)" = 3 ]; }
initializations() { api_curl "$(api_url /metrics)" | awk '/^apiserver_watch_cache_initializations_total/ { n += $2 } END { print n }'; }

start_shadow() {
  "$KELSON" shadow --etcd-data-dir="$SCRATCH/member-$1" --data-dir="$SCRATCH/shadow-$1" \
    --endpoints="127.0.0.1:${CLIENT_PORT[$1]}" --cacert="$SCRATCH/pki/ca.crt" \
    --cert="$SCRATCH/pki/apiserver.crt" --key="$SCRATCH/pki/apiserver.key" > "$ARTIFACTS/shadow-$1.log" 2>&1 &
  SHADOWS+=($!)
  STARTED+=($!)
}

stop_shadows() {
  local pid
  for pid in "${SHADOWS[@]}"; do kill "$pid" && wait "$pid" || return 1; done
}

# leave_all [<file>]
leave_all() {
  local name
  for name in "${MEMBERS[@]}"; do
    "$KELSON" leave "$@" --data-dir="$SCRATCH/member-$name" > "$ARTIFACTS/leave-$name.log" || return 1
  done
}

cluster_ids() { sed -n 's/.* of etcd cluster \([0-9a-f]*\):.*/\1/p' "$ARTIFACTS"/leave-?.log; }
has_one_cluster_id() { [ "$(cluster_ids | sort -u | wc -l)" = 1 ]; }
has_several_cluster_ids() { ! has_one_cluster_id; }

# The member with the highest term, and then the highest index, has every acknowledged write.
leave_with_the_newest() {
  local name newest
  newest=$(for name in "${MEMBERS[@]}"; do
    sed -n "s/^last entry: term \(.*\), index \(.*\)/\1 \2 $name/p" "$ARTIFACTS/leave-$name.log"
  done | sort -k1,1n -k2,2n | tail -n 1)
  "$KELSON" snapshot export "$SCRATCH/newest.db" --data-dir="$SCRATCH/member-${newest##* }" > /dev/null &&
    leave_all "$SCRATCH/newest.db"
}

compact_revision() { member_metric b etcd_debugging_mvcc_compact_revision; }
has_compacted_since() {
  local revision
  revision=$(compact_revision)
  [ -n "$1" ] && [ -n "$revision" ] && [ "$revision" != "$1" ]
}

# Waits for the part of the compactor's cycle in which an outage makes no cache list again.
#
# The apiserver compacts up to the revision at its previous compaction. An idle watch passes that revision only with a progress
# notification. If an outage begins before that, the next compaction can overtake the watch on any store.
wait_for_idle_watches() {
  check_soon $((4 * COMPACTION_SECONDS)) "the apiserver compacts" has_compacted_since "$(compact_revision)"
  sleep "$PROGRESS_SECONDS"
}

never_relisted() { ! grep -E 'Terminating all watchers|unexpected ListAndWatch error' "$ARTIFACTS/kube-apiserver.log"; }

read -r -a ports <<< "$(free_ports 10)"
choose_member_ports "${ports[@]:0:9}"
if ! { make_authority && make_certificates && make_apiserver_secrets; }; then cannot_run "openssl makes no certificates"; fi
for name in "${MEMBERS[@]}"; do KELSON=$ETCD start_member "$name"; done
check_soon 60 "three etcd members are healthy" all_healthy
start_apiserver "${ports[9]}" --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
  --etcd-compaction-interval="${COMPACTION_SECONDS}s"
check_soon 180 "the apiserver is ready" apiserver_is_ready
check_soon 60 "the default namespace exists" has_namespace
[ "$FAILURES" = 0 ] || finish

call GET "$MAPS"
curl -s -k -N -H "Authorization: Bearer $TOKEN" -o "$SCRATCH/watch" \
  "$(api_url "$MAPS?watch=1&resourceVersion=$(json .metadata.resourceVersion)")" &
watcher=$!
touch "$SCRATCH/acknowledged"
write &
writer=$!
STARTED+=("$watcher" "$writer")
check_soon 120 "200 objects are created on etcd" has_acknowledged 200
initialized=$(initializations)

SHADOWS=()
if [ "${SHADOW:-}" != no ]; then
  for name in "${MEMBERS[@]}"; do start_shadow "$name"; done
  check_soon $((6 * COMPACTION_SECONDS)) "three shadows are equal to etcd after a compaction" all_print shadow "equal to etcd; "
  check "they stop without a difference" stop_shadows
fi

wait_for_idle_watches
for name in "${MEMBERS[@]}"; do
  if [ "${STOP:-}" = kill ]; then kill_member "$name"; else stop_member "$name"; fi
done
on_etcd=$(acknowledged)
for name in "${MEMBERS[@]}"; do ETCD_SHADOW_DIR=${SHADOWS[0]:+$SCRATCH/shadow-$name} start_member "$name"; done
check_soon 60 "three Kelson members are healthy" all_healthy
check "each has adopted etcd's directory" all_print member "adopted etcd's data"
[ "${SHADOW:-}" = no ] || check "each has taken its shadow's copy" all_print member "took over the shadow's copy"
check_soon 180 "200 more objects are created on Kelson" has_acknowledged $((on_etcd + 200))
wait_for_idle_watches

# One member falls behind, and the others stop together. A member that is left without a leader cancels its watches, and
# the apiserver lists again if that recurs 30 to 60 s after the first time.
stop_member a
check_soon 60 "5 more are created without one member" has_acknowledged $(($(acknowledged) + 5))
kill_member b
kill_member c
on_kelson=$(acknowledged)
check "each member leaves" leave_all
check "the member that fell behind has another cluster id" has_several_cluster_ids
check "each leaves again with an export of the newest" leave_with_the_newest
check "all have one cluster id" has_one_cluster_id
for name in "${MEMBERS[@]}"; do KELSON=$ETCD start_member "$name"; done
check_soon 180 "200 more objects are created on etcd" has_acknowledged $((on_kelson + 200))
wait_for_idle_watches

for name in "${MEMBERS[@]}"; do kill_member "$name"; done
on_etcd_again=$(acknowledged)
for name in "${MEMBERS[@]}"; do start_member "$name"; done
check_soon 60 "three Kelson members are healthy again" all_healthy
check "each has adopted etcd's directory again" all_print member "renamed the files of an earlier adoption"
check_soon 180 "200 more objects are created on Kelson" has_acknowledged $((on_etcd_again + 200))
touch "$SCRATCH/stop"
wait "$writer"

call GET "$MAPS"
json '.items[].metadata.name' > "$SCRATCH/listed"
check "all $(acknowledged) acknowledged objects are listed, $((on_kelson - on_etcd + $(acknowledged) - on_etcd_again)) of them from Kelson" nothing_is_lost
check "the watch is still open" kill -0 "$watcher"
check_soon 30 "it has delivered each of the $(wc -l < "$SCRATCH/listed") objects once, in order" watch_is_complete
check_soon 60 "the same apiserver process is ready" apiserver_is_ready
check "its caches have not listed again" never_relisted
check "they were initialized $initialized times, all before the move" [ "$(initializations)" = "${initialized:-none}" ]
check "its log shows no inconsistency" log_is_clean
finish
