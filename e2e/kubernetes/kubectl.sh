# What the scripts beside this file share that run kubectl and the `kelson` commands. Sourced, not run.
# Uses KUBECTL, KELSON, SCRATCH and ARTIFACTS, and the variables of members.sh and apiserver.sh.
# shellcheck shell=bash

export KUBECONFIG=$SCRATCH/kubeconfig

finish() {
  echo "${0##*/}: $STEPS steps, $FAILURES failed; apiserver $("$KUBE_APISERVER" --version)"
  [ "$FAILURES" = 0 ] && exit 0
  tell_logs
  exit 1
}

kube() { "$KUBECTL" --cache-dir "$SCRATCH/cache" "$@"; }
quietly() { "$@" >> "$ARTIFACTS/commands.log" 2>&1; }

# prints <pattern> <command...>: whether the command succeeds, and its output matches.
prints() { "${@:2}" 2>&1 | tee -a "$ARTIFACTS/commands.log" | grep -e "$1"; }

# connected <word>...: runs `kelson` as a client of a member.
connected() {
  "$KELSON" "$@" --endpoints "127.0.0.1:${CLIENT_PORT[b]}" \
    --cacert "$CA.crt" --cert "$SCRATCH/pki/apiserver.crt" --key "$SCRATCH/pki/apiserver.key"
}

# Waits for the apiserver that was started last, and points kubectl at it. Ends the script if any step has failed.
connect_kubectl() {
  check_soon 180 "kube-apiserver is ready" apiserver_is_ready
  [ "$FAILURES" = 0 ] || finish
  quietly kube config set-cluster test --server="$(api_url '')" --insecure-skip-tls-verify
  quietly kube config set-credentials test --token="$TOKEN"
  quietly kube config set-context test --cluster=test --user=test
  quietly kube config use-context test
}

CONTROLLER_FLAGS=()

# Starts KUBE_CONTROLLER_MANAGER with CONTROLLER_FLAGS.
start_controllers() {
  "$KUBE_CONTROLLER_MANAGER" --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 --root-ca-file="$CA.crt" \
    --service-account-private-key-file="$SCRATCH/service-account.key" --flex-volume-plugin-dir="$SCRATCH/plugins" \
    "${CONTROLLER_FLAGS[@]}" >> "$ARTIFACTS/controllers.log" 2>&1 &
  CONTROLLERS=$!
  STARTED+=($!)
}

stop_controllers() {
  kill "$CONTROLLERS"
  wait "$CONTROLLERS" 2> /dev/null
}

define_widgets() {
  kube apply -f - << 'YAML' && kube wait --for=condition=established crd/widgets.example.com
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
YAML
}
