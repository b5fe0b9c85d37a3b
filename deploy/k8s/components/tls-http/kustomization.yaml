# Enables TLS on the HTTP port and switches the probes to HTTPS. List it after components/tls. Prometheus then needs
# `scheme: https` (docs/monitoring.md). Required if Prometheus authenticates with a password.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: http.yaml
    target:
      kind: StatefulSet
