#!/usr/bin/env bash
# Under a real kube-apiserver and controller manager: one ConfigMap is rewritten for ten times the quota, and writes never stop
# for a minute. Then one custom resource floods its prefix. It is refused alone, and its namespace can be deleted.
#
#   KUBE_APISERVER=<binary> KUBE_CONTROLLER_MANAGER=<binary> KELSON=<binary> quotas.sh
#
#   KUBE_*      of one release, such as conda-forge's kubernetes-server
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
need_binaries KUBE_APISERVER KUBE_CONTROLLER_MANAGER KELSON
make_scratch
# shellcheck source=certificates.sh
. "$HERE/certificates.sh"
# shellcheck source=members.sh
. "$HERE/members.sh"
# shellcheck source=apiserver.sh
. "$HERE/apiserver.sh"

readonly QUOTA_BYTES=$((16 << 20)) UPDATE_BYTES=400000 WIDGET_BYTES=50000
readonly WIDGETS=/apis/example.com/v1/namespaces/flood/widgets MERGE=application/merge-patch+json
readonly LEASES=/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases
LONGEST_STOP=0

finish() {
  echo "quotas: $STEPS steps, $FAILURES failed; apiserver $("$KUBE_APISERVER" --version)"
  [ "$FAILURES" = 0 ] && exit 0
  tell_logs
  exit 1
}

# succeeds <arguments of call>...
succeeds() { call "$@" && [[ $CODE == 2* ]]; }
is_gone() { call GET "$1" && [ "$CODE" = 404 ]; }
text_of() { head -c "$1" /dev/zero | tr '\0' x; }

restart_members() {
  local name
  for name in "${MEMBERS[@]}"; do
    stop_member "$name"
    start_member "$name"
    until_true 60 all_healthy || return 1
  done
}

start_controllers() {
  jq -n --arg server "$(api_url '')" --arg token "$TOKEN" '{apiVersion: "v1", kind: "Config", "current-context": "test",
    clusters: [{name: "test", cluster: {server: $server, "insecure-skip-tls-verify": true}}],
    users: [{name: "test", user: {token: $token}}], contexts: [{name: "test", context: {cluster: "test", user: "test"}}]}' > "$SCRATCH/kubeconfig"
  "$KUBE_CONTROLLER_MANAGER" --kubeconfig="$SCRATCH/kubeconfig" --leader-elect=false --secure-port=0 \
    --controllers=namespace,serviceaccount,garbagecollector >> "$ARTIFACTS/controllers.log" 2>&1 &
  STARTED+=($!)
}

# Each update changes one small field, and the apiserver stores the whole object again.
rewrite_config_map() {
  local update began
  echo "{\"metadata\": {\"name\": \"large\"}, \"data\": {\"text\": \"$(text_of "$UPDATE_BYTES")\"}}" > "$SCRATCH/large.json"
  succeeds POST /api/v1/namespaces/default/configmaps "@$SCRATCH/large.json" || return 1
  for ((update = 0; update < 10 * QUOTA_BYTES / UPDATE_BYTES; update++)); do
    began=$SECONDS
    until_true 60 succeeds PATCH /api/v1/namespaces/default/configmaps/large "{\"data\": {\"n\": \"$update\"}}" "$MERGE" || return 1
    LONGEST_STOP=$((SECONDS - began > LONGEST_STOP ? SECONDS - began : LONGEST_STOP))
  done
}

define_widgets() {
  succeeds POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions '{"metadata": {"name": "widgets.example.com"},
    "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
    "versions": [{"name": "v1", "served": true, "storage": true,
    "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}}' &&
    succeeds POST /api/v1/namespaces '{"metadata": {"name": "flood"}}' && until_true 30 succeeds GET "$WIDGETS"
}

# create_widget <namespace> <name> [<finalizer>]
create_widget() {
  succeeds POST "${WIDGETS/flood/$1}" "{\"apiVersion\": \"example.com/v1\", \"kind\": \"Widget\",
    \"metadata\": {\"name\": \"$2\", \"finalizers\": [${3:+\"$3\"}]}, \"spec\": \"$(text_of "$WIDGET_BYTES")\"}"
}

is_refused() { ! create_widget flood "$1" && [ "$CODE" = 500 ] && json .message | grep -q 'prefix quota exceeded: /registry/example.com/'; }

flood() {
  local number
  create_widget flood held example.com/cleanup || return 1
  for ((number = 0; number < 200; number++)); do create_widget flood "w$number" || break; done
  is_refused one-more
}

# write_others <name>
write_others() {
  succeeds POST /api/v1/namespaces/default/pods "{\"metadata\": {\"name\": \"$1\"}, \"spec\": {\"containers\": [{\"name\": \"c\", \"image\": \"i\"}]}}" &&
    succeeds POST "$LEASES" "{\"metadata\": {\"name\": \"$1\"}}" &&
    succeeds PATCH "$LEASES/$1" '{"spec": {"holderIdentity": "node"}}' "$MERGE"
}

is_being_deleted() { succeeds GET "$WIDGETS/held" && [ "$(json .metadata.deletionTimestamp)" != null ]; }

read -r -a PORTS <<< "$(free_ports 10)"
choose_member_ports "${PORTS[@]}"
{ make_authority && make_certificates && make_apiserver_secrets; } || cannot_run "no certificates"
MEMBER_FLAGS=(--quota-backend-bytes="$QUOTA_BYTES" --compact-near-quota)
for name in "${MEMBERS[@]}"; do start_member "$name"; done
check_soon 60 "three members serve" all_healthy
start_apiserver "${PORTS[9]}" --etcd-compaction-interval=5m
check_soon 180 "kube-apiserver is ready" apiserver_is_ready
[ "$FAILURES" = 0 ] || finish

check "a ConfigMap is rewritten for ten times the quota" rewrite_config_map
check "writes stopped for at most $LONGEST_STOP s" [ "$LONGEST_STOP" -le 60 ]

# A larger quota, so that the history of the first part raises no alarm in the second.
MEMBER_FLAGS=(--quota-prefix-bytes='/registry/*/=5000000,/registry/leases/=-1')
check "the members restart with limits by prefix" restart_members
start_controllers
check "a custom resource is defined" define_widgets
check "its flood is refused" flood
check "no alarm is raised" all_healthy
check_soon 60 "pods and node leases are written" write_others during-the-flood

MEMBER_FLAGS=(--quota-prefix-bytes='/registry/*/=1000000,/registry/leases/=-1')
check "the members restart with a fifth of that limit" restart_members
check "the flood is still refused" is_refused yet-another
check "an object with a finalizer is marked for deletion" succeeds DELETE "$WIDGETS/held"
check "and has the mark" is_being_deleted
check "its finalizer is removed" succeeds PATCH "$WIDGETS/held" '{"metadata": {"finalizers": null}}' "$MERGE"
check "the namespace's deletion is accepted" succeeds DELETE /api/v1/namespaces/flood
check_soon 120 "the namespace is gone" is_gone /api/v1/namespaces/flood
check "objects can be created again" create_widget default fresh
check "the apiserver's log is clean" log_is_clean
finish
