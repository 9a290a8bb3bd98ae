#!/usr/bin/env bash
# Turns on the encryption of a real kube-apiserver, rotates its key halfway, and changes the stored version of a CRD.
# `kelson snapshot inspect` must count the objects of each form, and print nothing of a Secret.
#
#   KUBE_APISERVER=<binary> KUBECTL=<binary> KELSON=<binary> [ETCD=<binary>] inspect.sh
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

readonly SNAPSHOT=$SCRATCH/backup.db MARKER=hunter2hunter2
KEY1="{name: key1, secret: $(openssl rand -base64 32)}"
KEY2="{name: key2, secret: $(openssl rand -base64 32)}"

# restart_apiserver <providers>: the first provider encrypts new Secrets.
restart_apiserver() {
  if [ -n "$API_PID" ]; then
    kill -KILL "$API_PID"
    wait "$API_PID" 2> /dev/null
  fi
  cat > "$SCRATCH/encryption.yaml" << YAML
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [$1]}]
YAML
  start_apiserver "${PORTS[9]}" --etcd-compaction-interval=0
  connect_kubectl
}

create_secrets() {
  local name
  for name in "$@"; do kube create secret generic "$name" --from-literal="password=$MARKER" || return; done
}

create_widgets() {
  local name
  for name in "$@"; do
    kube create -f - <<< "{apiVersion: example.com/v1, kind: Widget, metadata: {name: $name}}" || return
  done
}

store_widgets_as_v2() {
  kube get crd widgets.example.com -o json |
    jq '.spec.versions |= [(.[0] | .storage = false), (.[0] | .name = "v2")]' | kube replace -f -
}

inspect() { "$KELSON" snapshot inspect "$SNAPSHOT" "$@" 2>> "$SCRATCH/printed.err" | tee -a "$SCRATCH/printed.out"; }
forms_are() { [ "$(inspect -w json | jq -cS --arg prefix "$1" '.prefixes[] | select(.prefix == $prefix).stored_as')" = "$2" ]; }
keys_are() { [ "$(inspect --stored-as "$1" | xargs)" = "$2" ]; }
all_are_readable() { [ "$(inspect --prefix /registry/ -w json | jq '[.prefixes[].stored_as | .unreadable, .other] | add')" = null ]; }
hides_the_marker() { grep -q "$MARKER" "$SNAPSHOT" && ! grep -e "$MARKER" -e "$(printf %s "${MARKER:0:12}" | base64)" "$SCRATCH"/printed.*; }

read -r -a PORTS <<< "$(free_ports 10)"
choose_member_ports "${PORTS[@]}"
{ make_authority && make_certificates && make_apiserver_secrets; } || cannot_run "no certificates"
for name in "${MEMBERS[@]}"; do KELSON=${ETCD:-$KELSON} start_member "$name"; done
check_soon 60 "three members serve" all_healthy

restart_apiserver "{identity: {}}"
check "a Secret is not encrypted" quietly create_secrets plain
check "a custom resource is defined" quietly define_widgets
restart_apiserver "{aescbc: {keys: [$KEY1]}}, {identity: {}}"
check "4 Secrets have the first key" quietly create_secrets a b c d
check "3 widgets have the first version" quietly create_widgets a b c
check "the stored version changes" quietly store_widgets_as_v2
restart_apiserver "{aescbc: {keys: [$KEY2, $KEY1]}}, {identity: {}}"
check "2 more Secrets have the second key" quietly create_secrets e f
check "a widget has the second version" quietly create_widgets d
check "some of the earlier objects are written again" quietly kube label secret/a secret/b widget/a rewritten=yes
check "a snapshot is saved" quietly connected snapshot save "$SNAPSHOT"

check "the Secrets are counted by key" \
  forms_are /registry/secrets/ '{"aescbc:v1:key1":2,"aescbc:v1:key2":4,"v1, not encrypted":1}'
check "the widgets are counted by version" forms_are /registry/example.com/widgets/ '{"example.com/v1":2,"example.com/v2":2}'
check "the table has the same counts" prints 'aescbc:v1:key2 4; aescbc:v1:key1 2; v1, not encrypted 1$' inspect
check "the Secrets with the old key are listed" keys_are aescbc:v1:key1 "/registry/secrets/default/c /registry/secrets/default/d"
check "and the one without a key" keys_are "v1, not encrypted" /registry/secrets/default/plain
check "every object of kube-apiserver has a form" all_are_readable
check "the content of the Secrets is in the snapshot, and in no output" hides_the_marker
finish
