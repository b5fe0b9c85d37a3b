# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Adds broker containers to each broker pod, to use more cores (docs/kubernetes.md, "Cores").
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: processes.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/component=broker
      annotationSelector: logcluster.io/brokers-per-pod=1
  - path: external-ports.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/component=broker
      annotationSelector: logcluster.io/brokers-per-pod=1,logcluster.io/external-access
  - path: network-policy.yaml
    target:
      kind: NetworkPolicy
      name: logcluster
      annotationSelector: logcluster.io/brokers-per-pod=1
  - path: external-network-policy.yaml
    target:
      kind: NetworkPolicy
      name: logcluster
      annotationSelector: logcluster.io/brokers-per-pod=1,logcluster.io/external-access
  - path: service.yaml
    target:
      kind: Service
      name: logcluster-headless
      annotationSelector: logcluster.io/brokers-per-pod=1
  - path: pod-services.yaml
    target:
      kind: Service
      name: logcluster-[0-9]+
      annotationSelector: logcluster.io/brokers-per-pod=1
  - path: external-services.yaml
    target:
      kind: Service
      name: logcluster-[0-9]+-external
      annotationSelector: logcluster.io/brokers-per-pod=1
  - path: count.yaml
    target:
      labelSelector: app.kubernetes.io/name=logcluster,app.kubernetes.io/component!=controller
      annotationSelector: logcluster.io/brokers-per-pod=1
