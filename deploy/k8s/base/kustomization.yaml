# Resources shared by all deployments. Do not apply directly: an overlay sets the voters, the broker count and the
# image.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - node
  - services.yaml
  - pod-disruption-budget.yaml
  - network-policy.yaml
