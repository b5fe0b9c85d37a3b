# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Uses TLS for probes and metrics too. Requires components/tls. Prometheus then needs `scheme: https`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: nodes.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/name=logcluster
  - path: nodes-extra.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/name=logcluster
      annotationSelector: logcluster.io/brokers-per-pod,logcluster.io/brokers-per-pod!=1
