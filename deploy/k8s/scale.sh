#!/bin/sh
# Changes the number of broker pods: scale.sh COUNT [NAMESPACE [STATEFULSET]]
# Before it removes pods, it moves their replicas to the other brokers, for up to SCALE_TIMEOUT (default: 24h). If it is
# interrupted, run it again. Also set the count in your overlay, or the next apply tries to revert it.
set -eu

say() { echo "scale: $*" >&2; }
kube() { kubectl --namespace "$namespace" "$@"; }
cli() { kube exec "$name-0" -c logcluster -- logcluster "$@"; }
get() { kube get statefulset "$name" -o "jsonpath=$1"; }
find_service() { kube get service "$1" --ignore-not-found -o name; }

# copy_service ORDINAL SUFFIX: gives a pod the Service that pod 0 has, without what Kubernetes allocated for that one.
copy_service() {
  original=$(find_service "$name-0$2")
  existing=$(find_service "$name-$1$2")
  [ -n "$original" ] && [ -z "$existing" ] || return 0
  copy=$(kube patch "$original" --dry-run=client --type merge -o json -p '{
    "metadata": {"namespace": null, "uid": null, "resourceVersion": null, "creationTimestamp": null, "finalizers": null,
      "managedFields": null, "annotations": {"kubectl.kubernetes.io/last-applied-configuration": null}},
    "spec": {"clusterIP": null, "clusterIPs": null, "healthCheckNodePort": null, "loadBalancerIP": null},
    "status": null}')
  # Each broker has ten node ports. Kubernetes chooses those of a load balancer.
  shift_by=
  case $copy in *'"type": "NodePort"'*) shift_by=$(($1 * brokers_per_pod * 10)) ;; esac
  printf '%s\n' "$copy" | sed "s/\"$name-0\([-.\"]\)/\"$name-$1\1/g" |
    awk -v by="$shift_by" '$1 == "\"nodePort\":" { if (by == "") next; $2 = ($2 + by) "," } { print }' |
    kube apply -f - >&2
}

grow() {
  # A pod chooses its address when it starts, so its Services must exist first.
  ordinal=1
  while [ "$ordinal" -lt "$count" ]; do
    copy_service "$ordinal" ""
    copy_service "$ordinal" -external
    ordinal=$((ordinal + 1))
  done
  kube patch statefulset "$name" --type merge -p "{\"spec\": {\"replicas\": $count}}" >&2
}

shrink() {
  # Read first: the approval must not cover a change that is made while the replicas move.
  generation=$(get '{.metadata.generation}')
  if ! cli kubernetes shrink --brokers "$count" --timeout "${SCALE_TIMEOUT:-24h}" >&2; then
    say "the brokers were not decommissioned, so $name keeps its $now pods"
    exit 1
  fi
  kube annotate statefulset "$name" --overwrite "logcluster.io/approved-shrink=$generation:$count" >&2
  # Not `kubectl scale`: the admission policy cannot see the annotation in a request for the scale subresource.
  if ! kube patch statefulset "$name" --type merge -p "{\"spec\": {\"replicas\": $count}}" >&2; then
    say "the brokers are decommissioned, but their pods remain. Run this script again."
    exit 1
  fi
  ordinal=$count
  while [ "$ordinal" -lt "$now" ]; do
    kube delete service "$name-$ordinal" "$name-$ordinal-external" --ignore-not-found --wait=false >&2
    say "the claim data-$name-$ordinal is kept; you can delete it"
    ordinal=$((ordinal + 1))
  done
}

count=${1:-}
namespace=${2:-logcluster}
name=${3:-logcluster}
case $count in
  [1-9] | [1-9][0-9] | 100) ;;
  *) say "COUNT must be a number from 1 to 100, not '$count'; usage: $0 COUNT [NAMESPACE [STATEFULSET]]"; exit 2 ;;
esac

now=$(get '{.spec.replicas}')
component=$(get '{.metadata.labels.app\.kubernetes\.io/component}')
release=$(get '{.metadata.annotations.meta\.helm\.sh/release-name}')
if [ "$component" = controller ]; then
  say "this script does not change the voters; see docs/scaling.md, Voters"
  exit 1
fi
if [ -n "$release" ]; then
  say "Helm manages $name, so nothing was changed. With the path of your chart as CHART, run:"
  say "  helm upgrade $release CHART --namespace $namespace --reuse-values --set brokers.replicas=$count"
  exit 1
fi
if [ "$count" -eq "$now" ]; then
  echo "scale: there are already $now broker pods"
  exit 0
fi

containers=$(get '{range .spec.template.spec.containers[*]}{.name}{"\n"}{end}')
brokers_per_pod=$(echo "$containers" | grep -c -E '^logcluster(-[0-9]+)?$')
if [ "$count" -gt "$now" ]; then grow; else shrink; fi
kube rollout status statefulset "$name" --timeout 15m >&2
cli cluster wait --brokers "$((count * brokers_per_pod))" --timeout 5m >&2
echo "scale: $name has $count broker pods. Set this count in your overlay too."
if [ "$count" -gt "$now" ]; then
  echo "scale: unless balance.on_new_broker is on, run: kubectl -n $namespace exec $name-0 -- logcluster cluster rebalance"
fi
