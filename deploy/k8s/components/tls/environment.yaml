# Appended, because another component finds the advertised host by its index in this list.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: LOGCLUSTER_TLS_CERT_FILE, value: /etc/logcluster/tls/tls.crt}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: LOGCLUSTER_TLS_KEY_FILE, value: /etc/logcluster/tls/tls.key}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: LOGCLUSTER_TLS_CA_FILE, value: /etc/logcluster/tls/ca.crt}
