#!/usr/bin/env bash
# Deletes a CRD with its objects, a volume with its finalizer, a Secret, and a ConfigMap beside a changed neighbor, under a real
# kube-apiserver. `kelson snapshot put-back` must return each with its uid, and refuse a moment inside a deletion.
#
#   KUBE_APISERVER=<binary> KUBECTL=<binary> KELSON=<binary> [ETCD=<binary>] undo.sh
#
#   KUBE_APISERVER, KUBECTL   tested with 1.34 from conda-forge's kubernetes-server and kubernetes-client
#   ETCD                      optional; the members are then etcd, and only the commands are Kelson's
#   ARTIFACTS                 optional directory that keeps the logs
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
need_binaries KUBE_APISERVER KUBECTL KELSON
make_scratch
# shellcheck source=certificates.sh
. "$HERE/certificates.sh"
# shellcheck source=members.sh
. "$HERE/members.sh"
# shellcheck source=apiserver.sh
. "$HERE/apiserver.sh"
# shellcheck source=kubectl.sh
. "$HERE/kubectl.sh"

readonly NIGHTLY=$SCRATCH/nightly.db INCIDENT=$SCRATCH/incident.db
readonly CRD=/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com
readonly VOLUME=/registry/persistentvolumes/data APP=/registry/configmaps/shop/app

populate() {
  kube create namespace shop &&
    kube -n shop create configmap app --from-literal=color=green &&
    kube -n shop create configmap app-2 --from-literal=color=green &&
    kube -n shop create secret generic password --from-literal=password=hunter2 &&
    kube apply -f - << 'YAML'
{apiVersion: example.com/v1, kind: Widget, metadata: {name: first, namespace: shop}, spec: {size: 3}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: second, namespace: default}, spec: {size: 4}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}
YAML
}

# No controller manager runs, so this removes the volume's finalizer in its place.
delete_by_mistake() {
  kube delete crd widgets.example.com --timeout=120s &&
    kube delete pv data --wait=false &&
    kube label pv data updated=while-terminating &&
    kube patch pv data -p '{"metadata": {"finalizers": null}}' &&
    kube -n shop delete configmap/app secret/password &&
    kube -n shop patch configmap app-2 -p '{"data": {"color": "red"}}'
}

# Prints one line for each object that gets deleted, without what a write renews.
objects() {
  { kube -n shop get crd/widgets.example.com pv/data configmap/app secret/password -o json && kube get widgets -A -o json; } |
    jq -cS '.items[] | del(.metadata.resourceVersion)'
}

is_whole() { objects | diff - "$SCRATCH/before" > "$ARTIFACTS/difference"; }
is_gone() { [ -z "$(kube -n shop get --ignore-not-found crd/widgets.example.com pv/data configmap/app secret/password)" ]; }
deletions() { "$KELSON" snapshot history "$INCIDENT" --deletions --prefix "$1" 2> /dev/null; }
is_marked_and_then_deleted() { [ "$(deletions "$1" | cut -f 2 | xargs)" = "UPDATE DELETE" ]; }
marked_at() { deletions "$1" | sed -n '1s/\t.*//p'; }
put_back() { connected snapshot put-back "$@" --apply; }
refuses() { ! put_back "$@"; }

read -r -a PORTS <<< "$(free_ports 10)"
choose_member_ports "${PORTS[@]}"
{ make_authority && make_certificates && make_apiserver_secrets; } || cannot_run "no certificates"
for name in "${MEMBERS[@]}"; do KELSON=${ETCD:-$KELSON} start_member "$name"; done
check_soon 60 "three members serve" all_healthy
start_apiserver "${PORTS[9]}" --etcd-compaction-interval=0
connect_kubectl

check "a custom resource is defined" quietly define_widgets
check "the objects are created" quietly populate
check "a Secret that stays shows the encryption key in use" quietly kube create secret generic other --from-literal=a=b
objects > "$SCRATCH/before"
check "all 6 are read" [ "$(grep -c '"uid"' "$SCRATCH/before")" = 6 ]
check "a nightly snapshot is saved" quietly connected snapshot save "$NIGHTLY"
check "they are deleted by mistake" quietly delete_by_mistake
check "a snapshot of the incident is saved" quietly connected snapshot save "$INCIDENT"
check "its history has the CRD's mark and deletion" is_marked_and_then_deleted "$CRD"
check "and the volume's" is_marked_and_then_deleted "$VOLUME"

check "a moment inside the CRD's deletion is refused" \
  prints 'was terminating then' refuses "$INCIDENT" --revision "$(marked_at "$CRD")" --crd widgets.example.com
check "and one inside the volume's" \
  prints 'was terminating then' refuses "$INCIDENT" --revision "$(marked_at "$VOLUME")" --exact "$VOLUME"
check "a prefix that is a key warns of its neighbor" prints '--exact selects only that key' refuses "$NIGHTLY" --prefix "$APP"
check "nothing was written" is_gone

check "the CRD is put back with its objects" \
  prints '^created 3 keys' put_back "$INCIDENT" --revision $(($(marked_at "$CRD") - 1)) --crd widgets.example.com
check "the volume is put back" \
  prints '^created 1 keys' put_back "$INCIDENT" --revision $(($(marked_at "$VOLUME") - 1)) --exact "$VOLUME"
check "the ConfigMap and the Secret are put back from the nightly snapshot" \
  prints '^created 2 keys and replaced 0' put_back "$NIGHTLY" --exact "$APP" --exact /registry/secrets/shop/password --replace
check_soon 60 "every object has its uid and content" is_whole
check "the neighbor keeps its change" prints red kube -n shop get configmap app-2 -o 'jsonpath={.data.color}'
# kube-apiserver finalizes a terminating CRD as soon as it sees it.
sleep 10
check "kube-apiserver deletes none of them again" is_whole
finish
