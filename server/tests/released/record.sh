#!/usr/bin/env bash
# Records fixtures with a released binary, and packs them into ARCHIVE. README.md describes the scenarios.
#
# Usage: record.sh KELSON ARCHIVE SCENARIO...
#
# It needs etcdctl and curl. The peer ports are stored in the data, so `clusters.rs` uses the same ones.
set -euo pipefail

kelson=$(realpath "$1")
archive=$(realpath "$2")
shift 2
scratch=$(mktemp -d)
pids=()
trap 'kill -KILL "${pids[@]}" 2>/dev/null || true; rm -rf "$scratch"' EXIT

readonly THREE=m0=http://127.0.0.1:32380,m1=http://127.0.0.1:32381,m2=http://127.0.0.1:32382

# start NUMBER INITIAL_CLUSTER FLAG...
start() {
  local name=m$1 client=http://127.0.0.1:3237$1 peer=http://127.0.0.1:3238$1
  "$kelson" --name="$name" --data-dir="$name" --initial-cluster="$2" \
    --listen-client-urls="$client" --advertise-client-urls="$client" \
    --listen-peer-urls="$peer" --initial-advertise-peer-urls="$peer" \
    "${@:3}" >"$name.log" 2>&1 &
  pids[$1]=$!
}

# signal NAME NUMBER...
signal() {
  local number targets=()
  for number in "${@:2}"; do
    targets+=("${pids[number]}")
    unset "pids[number]"
  done
  kill "-$1" "${targets[@]}"
  wait "${targets[@]}" 2>/dev/null || true
}

ctl() { etcdctl --endpoints=127.0.0.1:32370 --command-timeout=60s "$@"; }
await() { until "$@" >/dev/null 2>&1; do sleep 0.1; done; }
has_level() { [[ $(curl -s "http://127.0.0.1:3237$1/metrics" | grep ^kelson_cluster_feature_level) == *" $2" ]]; }
all_reach() { for number in 0 1 2; do await has_level "$number" "$1"; done; }

# Puts the keys PREFIX/1 to PREFIX/COUNT, each with its own name as the value, and notes those that succeed.
write() {
  local number
  for number in $(seq "$2"); do
    ctl put "$1/$number" "$1/$number" >/dev/null 2>&1 || return 0
    echo "$1/$number" >>acknowledged.txt
  done
}

# Starts three members, and gives them a compaction, a deleted key and a lease with a key.
begin() {
  local number lease
  for number in 0 1 2; do start "$number" "$THREE" "$@"; done
  await ctl put gone 1
  ctl put gone "$(printf 'compressible %.0s' {1..100})"
  ctl compact 3
  ctl del gone
  lease=$(ctl lease grant 1000000000 | cut -d ' ' -f 2)
  ctl put --lease="$lease" leased value
  write first 5
}

add_user() {
  ctl role add "$1"
  ctl role grant-permission "$1" read key
  ctl user add "$1" --no-password
  ctl user grant-role "$1" "$1"
}

# Notes what the release makes of each directory.
finish() {
  local directory
  for directory in m?; do "$kelson" db-hash --data-dir="$directory" >"$directory.json"; done
}

killed() {
  local writer writers=()
  begin --snapshot-count=20 --snapshot-catchup-entries=5
  signal KILL 2
  write second 60
  # The log is purged only after a checkpoint.
  ctl defrag
  for writer in a b c; do
    write "$writer" 100000 &
    writers+=($!)
  done
  sleep 4
  signal KILL 0 1
  kill "${writers[@]}" 2>/dev/null || true
  wait "${writers[@]}" || true
  finish
}

# lowered TARGET LEVEL
lowered() {
  begin
  all_reach 4
  if (($2 > 1)); then add_user user; fi
  await ctl downgrade enable "$1"
  for number in 0 1 2; do await grep -q "ready to downgrade" "m$number.log"; done
  write lowered 5
  signal KILL 0 1 2
  finish
}

level-1() { lowered 3.6 1; }
level-2() { lowered 0.2 2; }
level-3() { lowered 0.3 3; }

# lower_and_raise TARGET LEVEL
lower_and_raise() {
  await ctl downgrade enable "$1"
  all_reach "$2"
  write "level-$2" 2
  ctl downgrade cancel
  all_reach 4
  write "after-$2" 2
}

# The fail point keeps all entries out of the databases.
unapplied() {
  begin
  all_reach 4
  signal TERM 0 1 2
  for number in 0 1 2; do GOFAIL_FAILPOINTS='backendBeforeCommit=sleep(3600000)' start "$number" "$THREE"; done
  lower_and_raise 3.6 1
  add_user user
  lower_and_raise 0.2 2
  lower_and_raise 0.3 3
  signal KILL 0 1 2
  finish
}

# Each kind of value gets a dictionary after 8 MiB, and keeps it in use with its last revision. With the
# sixteenth, the release begins a rewrite, which the fail point keeps from replacing the database.
dictionaries() {
  local kind=0 block value key revision
  until grep -qs "converting the stored data" m0.log && ((kind >= 16)); do
    kind=$((kind + 1))
    if ((kind > 1)); then signal TERM 0; fi
    GOFAIL_FAILPOINTS='defragBeforeRename=sleep(3600000)' start 0 "${THREE%%,*}" --snapshot-count=2 --snapshot-catchup-entries=1
    await ctl get any
    block=$(head -c 384 /dev/urandom | base64 -w 0)
    value=$(for _ in {1..60}; do printf %s "$block"; done)
    for _ in {1..10}; do
      { echo; for key in {1..40}; do echo "put filler/$key $value"; done; printf '\n\n'; } | ctl txn >/dev/null
    done
    ctl put "kind/$kind" "$value"
    ctl del --prefix filler/
    if ((kind < 16)); then
      revision=$(ctl put last "$kind" -w fields | sed -n 's/^"Revision" : //p')
      ctl compact --physical "$revision"
    fi
    sleep 2
  done
  signal KILL 0
  finish
}

# A cluster directory with a client's certificate. Nothing has been deployed from it.
workstation() {
  "$kelson" init c m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3
  "$kelson" certs client c app
}

for scenario in "$@"; do
  mkdir "$scratch/$scenario"
  cd "$scratch/$scenario"
  "$scenario"
  rm -f m?.log
done
# The copy turns the preallocated space of the WAL into holes.
mkdir "$scratch/sparse"
cd "$scratch"
cp -a --sparse=always "$@" sparse
tar -C sparse --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - "$@" | gzip -9 -n >"$archive"
