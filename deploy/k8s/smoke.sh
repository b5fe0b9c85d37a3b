#!/bin/sh
# Smoke test for a running cluster: smoke.sh [NAMESPACE [STATEFULSET]]
# Writes to a new topic, kills its leader with SIGKILL during the writes, and reads everything back. Needs kubectl and
# three broker pods. Exit code 0 means that no acknowledged record was lost, repeated or reordered.
set -eu
namespace=${1:-logcluster}
name=${2:-logcluster}
minimum=${SMOKE_RECORDS:-2000}
patience_s=${SMOKE_TIMEOUT_SECONDS:-300}
topic=smoke-$(date +%s)-$$
client=$name-0
has_topic=
producer=

say() { echo "smoke: $*" >&2; }
fail() { say "FAILED: $*"; exit 1; }
kube() { kubectl --namespace "$namespace" "$@"; }
# Inside a pod, the command line finds the certificates and the credentials by itself.
cli() { kube exec "$client" -c logcluster -- logcluster "$@"; }
# Prints the first number with the given name in the JSON on standard input.
field() { sed -n "s/.*\"$1\": *\([0-9][0-9]*\).*/\1/p" | sed -n 1p; }

# wait_until DESCRIPTION COMMAND...
wait_until() {
  description=$1
  shift
  deadline=$(($(date +%s) + patience_s))
  until "$@"; do
    [ ! -e "$work/ended" ] || fail "the producer stopped early: $(cat "$work/produced")"
    [ "$(date +%s)" -lt "$deadline" ] || fail "waited $patience_s s for $description"
    sleep 1
  done
}

# Prints records until the file "enough" exists, and keeps a copy.
records() {
  number=0
  while [ ! -e "$work/abort" ] && { [ ! -e "$work/enough" ] || [ "$number" -lt "$minimum" ]; }; do
    echo "record-$number"
    echo "record-$number" >> "$work/sent"
    number=$((number + 1))
    [ $((number % 20)) -ne 0 ] || sleep 0.05
  done
}

# Succeeds if the partition has more than $written records, and updates that number.
has_grown() {
  cli topic describe "$topic" -o json > "$work/topic" || return 1
  now=$(field high_watermark < "$work/topic")
  [ "${now:-0}" -gt "$written" ] || return 1
  written=$now
}

container_status() {
  kube get pod "$victim" -o "jsonpath={.status.containerStatuses[?(@.name==\"$container\")].$1}"
}

has_restarted() { now=$(container_status restartCount) && [ "${now:-0}" -gt "$restarts" ]; }

clean_up() {
  code=$?
  trap - EXIT
  if [ -n "$producer" ]; then
    : > "$work/abort"
    wait "$producer" || true
  fi
  if [ -n "$has_topic" ] && ! cli topic delete "$topic" --yes >&2; then
    say "to delete the topic, run: kubectl -n $namespace exec $client -- logcluster topic delete $topic --yes"
    code=1
  fi
  rm -rf "$work"
  exit "$code"
}

case $minimum$patience_s in
  *[!0-9]*) say "SMOKE_RECORDS and SMOKE_TIMEOUT_SECONDS must be numbers"; exit 2 ;;
esac
work=$(mktemp -d)
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

pods=$(kube get statefulset "$name" -o 'jsonpath={.spec.replicas}')
[ "$pods" -ge 3 ] || fail "the test needs three broker pods, and $name has $pods"
say "waiting for the pods of $name in namespace $namespace"
kube rollout status "statefulset/$name" --timeout 10m >&2
cli cluster wait --brokers 3 --timeout 120s >&2
cli topic create "$topic" -p 1 -r 3 >&2
has_topic=yes

leader=$(cli partition ls "$topic" -o json | field leader)
[ -n "$leader" ] || fail "topic $topic has no leader"
# Broker 1002 is the second container of pod 2.
victim=$name-$((leader % 1000))
container=logcluster
[ "$leader" -lt 1000 ] || container=logcluster-$((leader / 1000))
[ "$victim" != "$client" ] || client=$name-1
pid=$(cli broker describe "$leader" -o json | field pid)
[ -n "$pid" ] || fail "broker $leader does not report its process ID"
[ "$pid" -gt 1 ] || fail "broker $leader is process 1, which ignores SIGKILL; set shareProcessNamespace: true in the pod"
restarts=$(container_status restartCount)

say "pod $client is writing to broker $leader"
(
  code=0
  records | kube exec -i "$client" -c logcluster -- logcluster produce "$topic" --acks all -o json \
    > "$work/produced" || code=$?
  : > "$work/ended"
  exit "$code"
) &
producer=$!
written=0
wait_until "the first records" has_grown
wait_until "more records" has_grown
[ "$(field leader < "$work/topic")" = "$leader" ] || fail "the leader changed before it was killed; run the test again"

say "killing broker $leader (process $pid in pod $victim) after $written records"
# The container can end before kubectl has the result, so the restart is the evidence.
kube exec "$victim" -c "$container" -- sh -c "kill -9 $pid" || true
wait_until "container $container of pod $victim to restart" has_restarted
exit_code=$(container_status lastState.terminated.exitCode)
[ "$exit_code" = 137 ] || fail "the container ended with exit code ${exit_code:-unknown}, not 137 (SIGKILL)"
wait_until "the new leader" has_grown
wait_until "records written after the kill" has_grown

: > "$work/enough"
code=0
wait "$producer" || code=$?
producer=
[ "$code" -eq 0 ] || fail "not every record was acknowledged: $(cat "$work/produced")"
count=$(($(wc -l < "$work/sent")))
cli consume "$topic" --from beginning --until end > "$work/read"
if ! cmp -s "$work/sent" "$work/read"; then
  diff "$work/sent" "$work/read" | head -20 >&2
  fail "sent $count records and read $(($(wc -l < "$work/read"))); the first differences are above"
fi

say "waiting until pod $victim is in sync"
kube wait --for condition=Ready "pod/$victim" --timeout 10m >&2
cli cluster wait --brokers 3 --timeout 120s >&2
say "ok: $count records sent and read back, none lost or doubled; broker $leader was killed with exit code 137"
