# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# The annotation tells the parent component whether these Services need the ports of further brokers.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - services.yaml
replacements:
  - source:
      kind: Service
      name: logcluster-headless
      fieldPath: metadata.annotations.[logcluster.io/brokers-per-pod]
    targets:
      - select:
          kind: Service
          annotationSelector: logcluster.io/brokers-per-pod
        fieldPaths:
          - metadata.annotations.[logcluster.io/brokers-per-pod]
