#!/usr/bin/env bash
# A small gRPC client for Quorate, made of grpcurl and jq. See examples/README.md.
set -euo pipefail

usage() {
  echo 'usage: grpcurl.sh HOST:PORT (watch CLUSTER | switchover CLUSTER | ack CLUSTER COMMENT)' >&2
  exit 1
}
[ $# -ge 3 ] || usage
node=$1 cluster=$3

tls=(-plaintext)
if [ -n "${QUORATE_TLS_CA:-}" ]; then
  tls=(-cacert "$QUORATE_TLS_CA" -cert "$QUORATE_TLS_CERT" -key "$QUORATE_TLS_KEY")
fi

# call SERVICE/METHOD REQUEST [JQ_OPTION...]: REQUEST is a jq expression, so that jq quotes the values.
# The nodes support reflection, so grpcurl needs no .proto files.
call() {
  jq -n --arg cluster "$cluster" "${@:3}" "$2" | grpcurl "${tls[@]}" -emit-defaults -d @ "$node" "quorate.v1.$1"
}

# Prints the primary now, and again whenever it changes.
watch() {
  local state last known current
  state=$(call Topology/GetCluster '{$cluster}')
  known=$(jq -r .primary <<<"$state")
  last=$(jq -r .logIndex <<<"$state")
  echo "primary: $known"

  # The stream starts right after the state that was read, so no change is missed.
  call Events/WatchEvents '{from_index: ($last + 1), filter: {$cluster}}' --argjson last "$last" |
    jq --unbuffered .nextIndex |
    while read -r _; do
      current=$(call Topology/GetCluster '{$cluster}' | jq -r .primary)
      [ "$current" = "$known" ] || echo "primary: $current"
      known=$current
    done
  echo 'the node closed the stream' >&2
  exit 1
}

# Replaces the primary with the best replica, and waits for the result.
switchover() {
  local request_id record
  # A retry must send the same request id, so that it cannot start a second switchover.
  request_id=$(cat /proc/sys/kernel/random/uuid)
  record=$(call Recovery/Switchover '{$cluster, $request_id}' --arg request_id "$request_id" | jq .recovery)
  while [ "$(jq -r .state <<<"$record")" = RECOVERY_STATE_RUNNING ]; do
    record=$(call Recovery/WaitRecovery '{$recovery}' --arg recovery "$(jq -r .id <<<"$record")")
  done
  if [ "$(jq -r .state <<<"$record")" != RECOVERY_STATE_SUCCEEDED ]; then
    jq -r '"the switchover did not succeed: \(.reason)"' <<<"$record" >&2
    exit 1
  fi
  jq -r '"switched over from \(.oldPrimary) to \(.newPrimary)"' <<<"$record"
}

# Acknowledges the cluster's recoveries, which ends the cooldown after a failover.
acknowledge() {
  call Recovery/Acknowledge '{$cluster, $comment}' --arg comment "$1" |
    jq -r '"acknowledged recovery \(.acknowledged[])"'
}

case $2/$# in
  watch/3) watch ;;
  switchover/3) switchover ;;
  ack/4) acknowledge "$4" ;;
  *) usage ;;
esac
