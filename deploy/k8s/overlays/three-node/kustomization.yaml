# Three nodes, each controller and broker: kubectl apply -k deploy/k8s/overlays/three-node
# More brokers: deploy/k8s/scale.sh, or a larger count here; nodes that are not voters become brokers only.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: logcluster
resources:
  - namespace.yaml
  - ../../base
images:
  - name: logcluster
    newName: logcluster
    newTag: 0.3.0
replicas:
  - name: logcluster
    count: 3
configMapGenerator:
  - name: logcluster-environment
    behavior: merge
    literals:
      - LOGCLUSTER_CLUSTER_ID=logcluster
      - LOGCLUSTER_QUORUM_VOTERS=0@logcluster-0.logcluster-headless:7071,1@logcluster-1.logcluster-headless:7071,2@logcluster-2.logcluster-headless:7071
