# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Resources shared by all deployments. An overlay sets the voters, the broker count and the image.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - node
  - network-policy.yaml
  - pod-disruption-budget.yaml
  - services.yaml
