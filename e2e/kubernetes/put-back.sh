#!/usr/bin/env bash
# Deletes a namespace under a real kube-apiserver and controller manager, compacts the history, and puts the namespace
# back from the archive. Every object must return with its uid and content, and stay once the controllers run again.
#
#   KUBE_APISERVER=<binary> KUBE_CONTROLLER_MANAGER=<binary> KUBECTL=<binary> KELSON=<binary> put-back.sh
#
#   KUBE_*, KUBECTL   of one release; tested with 1.34 from conda-forge's kubernetes-server and kubernetes-client
#   ARTIFACTS         optional directory that keeps the logs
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
need_binaries KUBE_APISERVER KUBE_CONTROLLER_MANAGER KUBECTL KELSON
make_scratch
# shellcheck source=certificates.sh
. "$HERE/certificates.sh"
# shellcheck source=members.sh
. "$HERE/members.sh"
# shellcheck source=apiserver.sh
. "$HERE/apiserver.sh"
# shellcheck source=kubectl.sh
. "$HERE/kubectl.sh"

readonly ARCHIVE=file://$SCRATCH/archive
readonly KINDS=deployments,replicasets,pods,statefulsets,controllerrevisions,persistentvolumeclaims,services,endpointslices,\
configmaps,secrets,serviceaccounts,roles,rolebindings,widgets

# objects <namespace>: one line for it and for each of its objects, without what a write renews.
objects() {
  { kube get namespace "$1" -o json && kube -n "$1" get "$KINDS" -o json | jq '.items[]'; } |
    jq -cS 'del(.metadata.resourceVersion)' | sort
}

# populate <namespace>
populate() {
  kube create namespace "$1" &&
    kube -n "$1" create deployment web --image=web --replicas=5 &&
    kube -n "$1" create service clusterip web --tcp=80 &&
    kube -n "$1" create configmap settings --from-literal=color=green &&
    kube -n "$1" create secret generic password --from-literal=password=hunter2 &&
    kube -n "$1" create role reader --verb=get --resource=pods &&
    kube -n "$1" create rolebinding reader --role=reader --serviceaccount="$1:default" &&
    kube -n "$1" apply -f - << 'YAML'
{apiVersion: example.com/v1, kind: Widget, metadata: {name: first}, spec: {size: 3}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: db, image: db}]}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
YAML
}

has_pods() { [ "$(kube -n "$1" get pods -o name | wc -l)" = 7 ]; }
is_settled() { objects shop > "$SCRATCH/before" && sleep 3 && objects shop | cmp -s - "$SCRATCH/before"; }
is_whole() { objects shop | diff - "$SCRATCH/before" > "$ARTIFACTS/difference"; }
other_is_untouched() { kube -n other get "$KINDS" -o json | cmp -s - "$SCRATCH/other"; }
changes() { "$KELSON" archive history "$ARCHIVE" --prefix /registry/namespaces/shop --since '1h ago' 2> /dev/null; }
deletion_is_archived() { changes | grep -q $'DELETE\t/registry/namespaces/shop\tkube-apiserver-etcd-client'; }
is_compacted() { [ "$(member_metric a etcd_debugging_mvcc_compact_revision)" -gt "$1" ]; }

put_back() { connected archive put-back "$ARCHIVE" --at "$MOMENT" --namespace shop "$@"; }

read -r -a PORTS <<< "$(free_ports 10)"
choose_member_ports "${PORTS[@]}"
{ make_authority && make_certificates && make_apiserver_secrets; } || cannot_run "no certificates"
MEMBER_FLAGS=(--archive-url="$ARCHIVE")
for name in "${MEMBERS[@]}"; do start_member "$name"; done
check_soon 60 "three members archive" all_healthy
start_apiserver "${PORTS[9]}" --etcd-compaction-interval=5s
connect_kubectl
start_controllers

check "a custom resource is defined" quietly define_widgets
for namespace in shop other; do
  check "namespace $namespace is populated" quietly populate "$namespace"
  check_soon 180 "its controllers have made its pods" has_pods "$namespace"
done
check_soon 120 "it has settled" is_settled
MOMENT=$(date --utc +%FT%T.%3NZ)
kube -n other get "$KINDS" -o json > "$SCRATCH/other"
check "namespace shop, with $(wc -l < "$SCRATCH/before") objects, is deleted" quietly kube delete namespace shop --timeout=180s
check_soon 60 "the archive has the deletion and its author" deletion_is_archived
check_soon 60 "the history is compacted beyond it" is_compacted "$(changes | tail -n 1 | cut -f 2)"

stop_controllers
check "the plan is shown" prints 'would create' put_back
check "and changes nothing" prints NotFound eval 'kube get namespace shop || true'
check "the namespace is put back" prints '^created' put_back --apply
check "every object has its uid and content" is_whole
check "a repetition writes nothing" prints '^created 0 keys and replaced 0' put_back --apply
start_controllers
quietly kube create deployment probe --image=probe --replicas=7
check_soon 180 "the controllers work again" has_pods default
sleep 30
check "they have neither deleted nor changed nor added an object" is_whole
check "the encrypted secret is readable" prints aHVudGVyMg== kube -n shop get secret password -o 'jsonpath={.data.password}'
check "the other namespace is untouched" other_is_untouched
check "the archive verifies" prints 'damaged files: 0, gaps: 0' "$KELSON" archive verify "$ARCHIVE"
finish
