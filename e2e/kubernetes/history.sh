#!/usr/bin/env bash
# Stores one object of every kind through a real kube-apiserver. `kelson get --decode` must print each as kubectl does. The archive's
# history must then show a wrong edit of a Deployment by its fields, and `kelson archive undo` must take it back.
#
#   KUBE_APISERVER=<binary> KUBE_CONTROLLER_MANAGER=<binary> KUBECTL=<binary> KELSON=<binary> [STAY=<directory>] history.sh
#
#   KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBECTL   tested with 1.34 from conda-forge's kubernetes-server and kubernetes-client
#   STAY        optional; runs no steps, but writes a cluster.env there, and keeps the cluster running until Ctrl-C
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

export ARCHIVE=file://$SCRATCH/archive

create_every_kind() {
  local request
  request=$(openssl req -new -key "$SCRATCH/service-account.key" -subj /CN=one | base64 -w 0) &&
    define_widgets && sed "s/REQUEST/$request/" "$HERE/every-kind.yaml" | kube apply -f -
}

# Writes all stored objects, and the same ones as kubectl shows them. The API no longer serves the version in which CRDs are stored.
read_objects() {
  local kinds
  connected get /registry/ --prefix --decode --print-value-only --show-secrets > "$ARTIFACTS/stored.json" &&
    kinds=$(jq -r 'select(.metadata.uid and .kind != "CustomResourceDefinition") | [.kind] + (.apiVersion / "/" | reverse) + [""] | .[:3] | join(".")' \
      "$ARTIFACTS/stored.json" | sort -u | paste -s -d ,) &&
    kube get "$kinds" -A -o json 2> /dev/null | jq '.items[]' > "$ARTIFACTS/served.json"
}

# comparable <file>: kube-apiserver adds the revision and two defaults to what it reads, and writes null for some absent fields.
comparable() {
  jq -sS 'map(select(.metadata.uid and .kind != "CustomResourceDefinition") | del(.metadata.resourceVersion, .spec.renewTime)) |
    del(.[] | (select(.kind == "Job").metadata.labels, select(.kind == "PersistentVolumeClaim").status.phase)) |
    sort_by(.metadata.uid) | del(.. | nulls)' "$1"
}

objects_are_equal() {
  read_objects && diff -U 8 <(comparable "$ARTIFACTS/served.json") <(comparable "$ARTIFACTS/stored.json") > "$ARTIFACTS/difference"
}

no_kind_is_missing() {
  ! comm -23 <(kube api-resources --verbs=create,watch --no-headers | awk '{print $NF}' | sort -u) \
    <(jq -r .kind "$ARTIFACTS/stored.json" | sort -u) | grep .
}

history() { "$KELSON" archive history --since '1 hour ago' "$@" 2> /dev/null; }
edit() { history --values --exact /registry/deployments/shop/web | grep -A 4 -F '(kubectl-patch)'; }
undo() { connected archive undo --from-revision "$EDIT" --to-revision "$EDIT" "$@"; }
spec() { kube -n shop get deployment web -o 'jsonpath={.spec}'; }
has_status() { [ "$(kube -n shop get deployment web -o 'jsonpath={.status.observedGeneration}')" = "$1" ]; }
hides_passwords() { ! { history --values && history -w json | jq -r '.value // "" | @base64d'; } | grep -a -E 'hunter|aHVudGVy'; }

stay() {
  mkdir -p "$STAY" && cat > "$STAY/cluster.env" << END || exit 2
export ARCHIVE=$ARCHIVE KUBECONFIG=$KUBECONFIG ETCDCTL_ENDPOINTS=https://127.0.0.1:${CLIENT_PORT[b]}
export ETCDCTL_CACERT=$CA.crt ETCDCTL_CERT=$SCRATCH/pki/apiserver.crt ETCDCTL_KEY=$SCRATCH/pki/apiserver.key
END
  start_controllers
  echo "The cluster is ready: cd $STAY && . ./cluster.env"
  wait
  exit
}

MEMBERS=(b)
read -r -a PORTS <<< "$(free_ports 10)"
choose_member_ports "${PORTS[@]}"
{ make_authority && make_certificates && make_apiserver_secrets; } || cannot_run "no certificates"
# Secrets are not encrypted, as is kubeadm's default.
sed -i /aescbc/d "$SCRATCH/encryption.yaml"
MEMBER_FLAGS=(--archive-url="$ARCHIVE" --unsafe-no-fsync)
start_member b
check_soon 60 "a member archives" all_healthy
# Some kinds are still stored in these versions, which are not served by default.
start_apiserver "${PORTS[9]}" --runtime-config=resource.k8s.io/v1beta2=true,storage.k8s.io/v1beta1=true
connect_kubectl
[ -z "${STAY:-}" ] || stay

check "one object of every kind is created" quietly create_every_kind
[ "$FAILURES" = 0 ] || finish
check_soon 30 "each stored object is decoded as kubectl shows it" objects_are_equal
check "that covers all $(jq -r .kind "$ARTIFACTS/stored.json" | sort -u | wc -l) stored kinds" no_kind_is_missing

CONTROLLER_FLAGS=("--controllers=deployment,replicaset")
start_controllers
check_soon 120 "the controller has seen the Deployment" has_status 1
BEFORE=$(spec)
quietly kube -n shop patch secret one -p '{"stringData": {"password": "hunter3"}}'
quietly kube -n shop patch deployment web -p '{"spec": {"replicas": 0, "template": {"spec": {"containers": [{"name": "web", "image": "web:1.25"}]}}}}'
check_soon 60 "the history has the edit, with its field manager" edit
check "and its fields" prints 'spec.template.spec.containers\[web\].image: "web:1.24" -> "web:1.25"' edit
check "the summary counts it" prints 'under /registry/deployments/ (deployments.apps)' history --summary
check "a Secret shows which key has changed" prints 'data.password: (hidden) -> (hidden, changed)' history --values --namespace shop
check "and no password" hides_passwords
EDIT=$(edit | sed -n 1p | cut -f 2)
check_soon 120 "the controller has acted on the edit" has_status 2
check "the plan shows the way back" prints 'spec.replicas: 0 -> 3' undo --replace
check "the edit is undone" prints '^created 0 keys, replaced 1' undo --replace --apply
check "the Deployment has its former spec" [ "$(spec)" = "$BEFORE" ]
finish
