# Makes the API server reject any scale-down, whether by kubectl or by an autoscaler. Requires Kubernetes 1.30. The
# objects are cluster-wide, so an administrator applies them once:
#   kubectl apply -k deploy/k8s/refuse-shrinking
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - policy.yaml
