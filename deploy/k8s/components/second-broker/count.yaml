# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
- op: add
  path: /metadata/annotations/logcluster.io~1brokers-per-pod
  value: '2'
