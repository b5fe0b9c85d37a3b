# The node StatefulSet. The separate-controllers overlay includes it twice.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - service-account.yaml
  - statefulset.yaml
# Generated names include a content hash, so changing a setting triggers a rolling restart.
configMapGenerator:
  - name: logcluster-config
    files:
      - node.toml
  - name: logcluster-environment
    literals:
      - LOGCLUSTER_LOG_FORMAT=json
