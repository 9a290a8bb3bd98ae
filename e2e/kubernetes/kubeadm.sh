#!/usr/bin/env bash
# Runs the etcd phases of an unmodified kubeadm against Kelson: `init` on one node, `join --control-plane` on two more,
# and `reset` on those two, of which one is the leader. The script takes the kubelet's place: it starts the commands of
# the static pod manifests, and registers the nodes and their mirror pods.
#
#   KUBEADM=<binary> KUBE_APISERVER=<binary> ETCDCTL=<binary> KELSON=<kelson binary> kubeadm.sh
#
#   KUBEADM, KUBE_APISERVER   of one release; tested with 1.34 from conda-forge's kubernetes-server
#   KELSON                    the store; an etcd 3.6 or newer works too, as a control
#   ARTIFACTS                 optional directory that keeps the logs of all processes
#   SKIP=1                    exit with 0, not 2, if root, a binary or a tool is missing
#
# Needs root. Each node has its own network and mount namespace with an empty /etc, /run and /var/lib, so nothing on
# the machine changes. Exit 0: every step is ok. 1: some step failed. 2: the steps could not be run.

set -u -o pipefail
export LC_ALL=C
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd) || exit 2

# shellcheck source=steps.sh
. "$HERE/steps.sh"
need_tools curl jq ip unshare nsenter
need_binaries KUBEADM KUBE_APISERVER ETCDCTL KELSON
[ "$(id -u)" = 0 ] || cannot_run "namespaces need root"
# As process 1 of a PID namespace, the script takes every process with it when it ends.
if [ $$ != 1 ]; then
  exec unshare --net --mount --pid --fork --kill-child --mount-proc "$BASH" "$0"
fi
KUBEADM=$(realpath "$(command -v "$KUBEADM")")
KUBE_APISERVER=$(realpath "$(command -v "$KUBE_APISERVER")")
KELSON=$(realpath "$(command -v "$KELSON")")
export -n ETCDCTL # etcdctl takes every ETCDCTL_ variable for a flag
unset KUBECONFIG
export no_proxy='*' NO_PROXY='*'
make_scratch

readonly NET=10.78.0 # node N has the address $NET.1N
readonly ENDPOINT=$NET.11:6443
readonly PKI=$SCRATCH/node1/etc/kubernetes/pki
readonly CRI_SOCKET=unix:///run/none.sock
declare -A HOLDER MEMBER_PID # by node: the process that holds its namespaces, and its Kelson

summarize() {
  echo "kubeadm: $STEPS steps, $FAILURES failed; store $("$KELSON" --version | head -n 2 | tr '\n' ' ')," \
    "kubeadm $("$KUBEADM" version -o short)"
}

# must <title> <command...>: a step without which none of the following could work.
must() {
  check "$@"
  [ "$FAILURES" = 0 ] && return
  tail -n 8 "$ARTIFACTS"/*.log | cut -c 1-400
  summarize
  exit 1
}

# --- nodes -----------------------------------------------------------------------------------------------

# on <node> <command...>
on() { nsenter --target "${HOLDER[$1]}" --net --mount -- "${@:2}"; }

has_own_namespaces() { [ "$(cat "/proc/$1/comm")" = sleep ]; }

# make_node <node>: its /etc, /run and /var/lib are directories below $SCRATCH/node<node>.
make_node() {
  local node=$1 root=$SCRATCH/node$1 directory
  mkdir -p "$root"/{etc,run,var/lib/kubelet} || return 1
  echo "containerRuntimeEndpoint: $CRI_SOCKET" > "$root/var/lib/kubelet/instance-config.yaml"
  unshare --net --mount sleep infinity &
  HOLDER[$node]=$!
  STARTED+=($!)
  until_true 10 has_own_namespaces $! || return 1
  for directory in etc run var/lib; do on "$node" mount -n --bind "$root/$directory" "/$directory" || return 1; done
  ip link add "veth$node" master nodes up type veth peer name eth0 netns "${HOLDER[$node]}" &&
    on "$node" ip link set lo up &&
    on "$node" ip link set eth0 up &&
    on "$node" ip address add "$NET.1$node/24" dev eth0 &&
    on "$node" ip route add default via "$NET.1"
}

make_nodes() {
  ip link add nodes up type bridge forward_delay 0 && ip address add "$NET.1/24" dev nodes &&
    make_node 1 && make_node 2 && make_node 3
}

# run_kubeadm <node> <argument>...
run_kubeadm() { on "$1" "$KUBEADM" "${@:2}" >> "$ARTIFACTS/kubeadm-$1.log" 2>&1; }

# --- the kubelet's part ----------------------------------------------------------------------------------

manifest() { echo "$SCRATCH/node$1/etc/kubernetes/manifests/$2.yaml"; }

# start_pod <node> <manifest name> <binary> <log name>: runs the manifest's command line with that binary.
start_pod() {
  local flags
  mapfile -t flags < <(sed -n 's/^    - \(--.*\)/\1/p' "$(manifest "$1" "$2")")
  nsenter --target "${HOLDER[$1]}" --net --mount -- "$3" "${flags[@]}" >> "$ARTIFACTS/$4.log" 2>&1 &
  STARTED+=($!)
}

start_member() {
  until_true 120 grep -q '^status:' "$(manifest "$1" etcd)" || return 1
  start_pod "$1" etcd "$KELSON" "member-$1"
  MEMBER_PID[$1]=$!
}

# api <path> [<curl option>...]: a request with the apiserver's own client certificate, which is an administrator's.
api() {
  curl -sS --fail-with-body -m 30 --cacert "$PKI/ca.crt" --cert "$PKI/apiserver-kubelet-client.crt" \
    --key "$PKI/apiserver-kubelet-client.key" "${@:2}" "https://$ENDPOINT$1" >> "$ARTIFACTS/requests.log" 2>&1
}

# create <path>: posts the YAML on standard input.
create() { api "$1" -H 'Content-Type: application/yaml' --data-binary @-; }

# register <node>: kubeadm finds the members and the node's address in the annotations of mirror pods.
register() {
  local pod
  create /api/v1/nodes <<< "{apiVersion: v1, kind: Node, metadata: {name: node$1}}" || return 1
  for pod in etcd kube-apiserver; do
    sed -e "s/^  name: $pod\$/&-node$1/" -e 's|^  annotations:$|&\n    kubernetes.io/config.mirror: static|' \
      -e "s/^spec:\$/&\n  nodeName: node$1/" "$(manifest "$1" "$pod")" |
      create /api/v1/namespaces/kube-system/pods || return 1
  done
}

# --- the store, as an operator sees it -------------------------------------------------------------------

# ctl <node> <argument>...
ctl() {
  "$ETCDCTL" --endpoints="https://$NET.1$1:2379" --cacert="$PKI/etcd/ca.crt" \
    --cert="$PKI/etcd/healthcheck-client.crt" --key="$PKI/etcd/healthcheck-client.key" "${@:2}"
}

# voters_are <names, sorted, as JSON>: and there is no other member.
voters_are() {
  ctl 1 member list -w json |
    jq -e --argjson names "$1" '[.members[] | if .isLearner then "learner" else .name end] | sort == $names' > /dev/null
}

is_ready() { on "$1" curl -sf -m 5 http://127.0.0.1:2381/readyz; }

has_key() { [ "$(ctl "$1" get --keys-only "$2" | head -n 1)" = "$2" ]; }

make_leader() {
  local id
  id=$(ctl 1 member list | sed -n "s/^\([0-9a-f]*\), started, node$1,.*/\1/p")
  ctl 1 move-leader "$id" > /dev/null
}

has_ended() { ! kill -0 "$1"; }
exits_with_0() { until_true 60 has_ended "${MEMBER_PID[$1]}" && wait "${MEMBER_PID[$1]}"; }

# --- kubeadm ---------------------------------------------------------------------------------------------

init_files() {
  local phase
  cat > "$SCRATCH/init.yaml" << YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $NET.11}
nodeRegistration: {name: node1, criSocket: "$CRI_SOCKET"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $("$KUBEADM" version -o short)
controlPlaneEndpoint: $ENDPOINT
encryptionAlgorithm: ECDSA-P256
YAML
  for phase in certs/all kubeconfig/all etcd/local control-plane/apiserver; do
    run_kubeadm 1 init phase "${phase%/*}" "${phase#*/}" --config "$SCRATCH/init.yaml" || return 1
  done
}

# join <node>: everything of `kubeadm join --control-plane` that needs no kubelet.
join() {
  local node=$1 pki=$SCRATCH/node$1/etc/kubernetes/pki joining
  mkdir -p "$pki/etcd" && cp "$PKI"/{ca,front-proxy-ca}.* "$PKI"/sa.* "$pki" && cp "$PKI"/etcd/ca.* "$pki/etcd" || return 1
  cat > "$SCRATCH/join.yaml" << YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
controlPlane: {localAPIEndpoint: {advertiseAddress: $NET.1$node}}
discovery: {file: {kubeConfigPath: $SCRATCH/node1/etc/kubernetes/admin.conf}}
nodeRegistration: {name: node$node, criSocket: "$CRI_SOCKET"}
skipPhases: [preflight, kubelet-start, kubelet-wait-bootstrap, control-plane-join/mark-control-plane, wait-control-plane]
YAML
  run_kubeadm "$node" join --config "$SCRATCH/join.yaml" --v=2 &
  joining=$!
  start_member "$node" && wait "$joining"
}

# reset <node>: kubeadm takes the node's name from the kubelet's kubeconfig.
reset() {
  sed -e "s/name: node1/name: node$1/" -e "s/advertiseAddress: $NET.11/advertiseAddress: $NET.1$1/" \
    "$SCRATCH/init.yaml" > "$SCRATCH/reset.yaml"
  run_kubeadm "$1" init phase kubeconfig kubelet --config "$SCRATCH/reset.yaml" &&
    run_kubeadm "$1" reset phase remove-etcd-member --v=2
}

logged() { grep -qF "$2" "$ARTIFACTS/kubeadm-$1.log"; }

must "three nodes have namespaces of their own" make_nodes
must "kubeadm init writes the certificates and manifests of node1" init_files
start_member 1
must "the first member is ready" until_true 60 is_ready 1
start_pod 1 kube-apiserver "$KUBE_APISERVER" kube-apiserver
must "kube-apiserver is ready" until_true 300 api /readyz
must "kubeadm init uploads its configuration" run_kubeadm 1 init phase upload-config all --config "$SCRATCH/init.yaml"
must "kubeadm init publishes cluster-info" run_kubeadm 1 init phase bootstrap-token --config "$SCRATCH/init.yaml"
must "node1 is registered" register 1

names='"node1"'
for node in 2 3; do
  must "kubeadm join --control-plane succeeds on node$node" join $node
  check "it has checked the cluster first" logged $node "[check-etcd] Checking that the etcd cluster is healthy"
  check "it has added a learner and promoted it" logged $node "was promoted as a voting member"
  names+=",\"node$node\""
  check "the voters are $names" voters_are "[$names]"
  check_soon 60 "the new member is ready" is_ready $node
  must "node$node is registered" register $node
  check "the new member serves what kube-apiserver wrote" has_key $node "/registry/minions/node$node"
done

must "node3 becomes the leader" until_true 60 make_leader 3
for node in 3 2; do
  must "kubeadm reset succeeds on node$node" reset $node
  names=${names%,*}
  check "the voters are $names" voters_are "[$names]"
  check "the removed member exits with 0" exits_with_0 $node
  check "kube-apiserver still writes" api "/api/v1/namespaces/kube-system/pods/etcd-node$node?gracePeriodSeconds=0" -X DELETE
done
summarize
[ "$FAILURES" = 0 ]
