#!/usr/bin/env bash
# A real kube-apiserver whose only endpoint is a replica. The leader is killed, and its successor is stopped, while a client
# writes. No call may fail, and an open watch must get every event once.
#
#   KUBE_APISERVER=<binary> KELSON=<binary> replica.sh
#
#   ARTIFACTS   optional directory that keeps the logs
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
need_binaries KUBE_APISERVER KELSON
make_scratch
# shellcheck source=certificates.sh
. "$HERE/certificates.sh"
# shellcheck source=members.sh
. "$HERE/members.sh"
# shellcheck source=apiserver.sh
. "$HERE/apiserver.sh"

readonly MAPS=/api/v1/namespaces/default/configmaps
WRITTEN=0

finish() {
  echo "replica: $STEPS steps, $FAILURES failed; the slowest of $CALLS calls took $SLOWEST_MS ms; apiserver $("$KUBE_APISERVER" --version)"
  [ "$FAILURES" = 0 ] && exit 0
  tell_logs
  exit 1
}

# succeeds <arguments of call>...
succeeds() { call "$@" && [[ $CODE == 2* ]]; }

start_voters() {
  local MEMBERS=(a b c) name
  for name in "${MEMBERS[@]}"; do start_member "$name"; done
}

add_learner() {
  curl -sf -m 20 --cacert "$CA.crt" --cert "$SCRATCH/pki/apiserver.crt" --key "$SCRATCH/pki/apiserver.key" \
    "https://127.0.0.1:${CLIENT_PORT[a]}/v3/cluster/member/add" -d "{\"peerURLs\": [\"https://127.0.0.1:${PEER_PORT[r]}\"], \"isLearner\": true}"
}

start_replica() {
  local MEMBER_FLAGS=(--replica)
  start_member r
}

start_apiserver_on_replica() {
  local MEMBERS=(r)
  start_apiserver "${PORTS[12]}"
}

# Creates 20 ConfigMaps, and reads each back.
write() {
  for _ in {1..20}; do
    WRITTEN=$((WRITTEN + 1))
    succeeds POST "$MAPS" "{\"metadata\": {\"name\": \"$WRITTEN\"}}" && succeeds GET "$MAPS/$WRITTEN" || return 1
  done
}

# change_leader <kill_member or stop_member>: ends the leader, writes without waiting for the next, and starts it again.
change_leader() {
  local old
  old=$(leader) && "$1" "$old" && write && leader > /dev/null && start_member "$old" && until_true 60 all_healthy
}

watch_is_complete() { [ "$(jq -r .object.metadata.name "$SCRATCH/events")" = "$(seq "$WRITTEN")" ]; }
list_is_complete() { succeeds GET "$MAPS" && [ "$(json '.items | length')" = "$WRITTEN" ]; }

MEMBERS=(a b c r)
read -r -a PORTS <<< "$(free_ports 13)"
choose_member_ports "${PORTS[@]}"
{ make_authority && make_certificates && make_apiserver_secrets; } || cannot_run "no certificates"
start_voters
check_soon 60 "a learner is added to three voters" add_learner
start_replica
check_soon 60 "it serves as a replica" all_healthy
start_apiserver_on_replica
check_soon 180 "kube-apiserver is ready on the replica alone" apiserver_is_ready
check_soon 60 "it has created the default namespace" succeeds GET /api/v1/namespaces/default
check "it lists" list_is_complete
[ "$FAILURES" = 0 ] || finish

api_curl -N "$(api_url "$MAPS?watch=true&resourceVersion=$(json .metadata.resourceVersion)")" > "$SCRATCH/events" &
STARTED+=($!)
check "objects are written and read" write
check "no call fails when the leader is killed" change_leader kill_member
check "no call fails when the next leader is stopped" change_leader stop_member
check_soon 30 "the watch has each of the $WRITTEN events once, in order" watch_is_complete
check "a consistent list has all objects" list_is_complete
check "the replica still has no vote" [ "$(member_metric r kelson_server_is_replica)" = 1 ]
check "the apiserver's log is clean" log_is_clean
finish
