# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
- op: add
  path: /spec/template/spec/containers/1/env/-
  value:
    name: LOGCLUSTER_TLS_HTTP
    value: 'true'
- op: add
  path: /spec/template/spec/containers/1/startupProbe/httpGet/scheme
  value: HTTPS
- op: add
  path: /spec/template/spec/containers/1/readinessProbe/httpGet/scheme
  value: HTTPS
- op: add
  path: /spec/template/spec/containers/1/livenessProbe/httpGet/scheme
  value: HTTPS
