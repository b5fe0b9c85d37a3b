# Adds a second broker container to each broker pod, to use two cores (docs/kubernetes.md, "Cores"). List it after all
# other components; with separate controllers, list it in overlays/separate-controllers/brokers. For a third broker,
# copy this directory to third-broker, and use containers/2 and the base ports + 20.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - container
patches:
  - path: processes.yaml
    target:
      kind: StatefulSet
      name: logcluster
  - path: network-policy.yaml
    target:
      kind: NetworkPolicy
      name: logcluster
  - path: service.yaml
    target:
      kind: Service
      name: logcluster-headless
