# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Evict one pod at a time. Readiness makes the next eviction wait until the previous pod is in sync.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: logcluster
      app.kubernetes.io/component: broker
