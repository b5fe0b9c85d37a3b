#!/bin/sh
# Adds brokers: deploy/k8s/scale.sh COUNT [NAMESPACE [STATEFULSET]]. Scaling down is rejected. Also set the count in
# your overlay, or the next apply reverts it (or fails, with deploy/k8s/refuse-shrinking).
set -eu
count=${1:?usage: $0 COUNT [NAMESPACE [STATEFULSET]]}
namespace=${2:-logcluster}
name=${3:-logcluster}
now=$(kubectl --namespace "$namespace" get statefulset "$name" -o 'jsonpath={.spec.replicas}')
case $count in '' | *[!0-9]*) echo "scale: $count is not a number" >&2; exit 2 ;; esac
if [ "$name" = logcluster-controller ]; then
  echo "scale: this script does not change the voters; see docs/scaling.md, Voters" >&2
  exit 1
fi
if [ "$count" -lt "$now" ]; then
  last=$((now - 1))
  echo "scale: refused: cannot scale down from $now to $count brokers. Broker $last may hold replicas, and partitions" >&2
  echo "       must be moved first; see docs/scaling.md. Nothing was changed." >&2
  exit 1
fi
if [ "$count" -eq "$now" ]; then
  echo "scale: there are already $now brokers"
  exit 0
fi
kubectl --namespace "$namespace" scale statefulset "$name" --replicas "$count"
kubectl --namespace "$namespace" rollout status statefulset "$name" --timeout 15m
kubectl --namespace "$namespace" exec "$name-0" -c logcluster -- \
  logcluster cluster wait --brokers "$count" --timeout 5m
echo "scale: $count brokers. To move existing partitions to the new ones, run: logcluster cluster rebalance"
