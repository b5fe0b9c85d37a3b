# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Uses the zone of each pod's machine as the broker's rack. It adds a ClusterRole that can read nodes.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - rights.yaml
patches:
  - path: nodes.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/name=logcluster
