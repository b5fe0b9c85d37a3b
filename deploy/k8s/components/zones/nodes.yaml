# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
- op: add
  path: /spec/template/spec/initContainers/0/env/-
  value:
    name: LOGCLUSTER_POD_ZONE_LABEL
    value: topology.kubernetes.io/zone
