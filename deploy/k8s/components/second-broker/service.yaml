# Lets Prometheus discover the second broker through this Service.
- op: add
  path: /spec/ports/-
  value: {name: http-1, port: 7082, targetPort: http-1}
