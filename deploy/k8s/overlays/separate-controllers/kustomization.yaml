# Three dedicated controllers and any number of brokers:
# kubectl apply -k deploy/k8s/overlays/separate-controllers
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: logcluster
resources:
  - namespace.yaml
  - brokers
  - controllers
images:
  - name: logcluster
    newName: logcluster
    newTag: 0.15.0
