# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Serves clients outside Kubernetes, with a Service for each broker pod and the bootstrap Service
# logcluster-external. These clients must authenticate. For another domain or number of pods, use
# `logcluster generate k8s`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - services
patches:
  - path: nodes.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/component=broker
  - path: nodes-extra.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/component=broker
      annotationSelector: logcluster.io/brokers-per-pod,logcluster.io/brokers-per-pod!=1
  - path: network-policy.yaml
    target:
      kind: NetworkPolicy
      name: logcluster
  - path: network-policy-extra.yaml
    target:
      kind: NetworkPolicy
      name: logcluster
      annotationSelector: logcluster.io/brokers-per-pod,logcluster.io/brokers-per-pod!=1
  - path: ports.yaml
    target:
      kind: Service
      name: logcluster-[0-9]+-external
      annotationSelector: logcluster.io/brokers-per-pod,logcluster.io/brokers-per-pod!=1
