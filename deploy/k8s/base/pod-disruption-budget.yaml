# Evict one broker at a time. Readiness makes the next eviction wait until the previous broker is in sync.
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
