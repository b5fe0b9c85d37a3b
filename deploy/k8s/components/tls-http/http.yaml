# Appended, because another component finds the advertised host by its index in this list.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: LOGCLUSTER_TLS_HTTP, value: "true"}
# The kubelet does not verify the node's certificate, and needs none of its own.
- op: add
  path: /spec/template/spec/containers/0/startupProbe/httpGet/scheme
  value: HTTPS
- op: add
  path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme
  value: HTTPS
- op: add
  path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme
  value: HTTPS
