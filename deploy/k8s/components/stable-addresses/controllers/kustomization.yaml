# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# The Services of dedicated controllers. List it where no nameSuffix applies.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - services.yaml
