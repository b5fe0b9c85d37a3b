# TLS on the HTTP port, too, with the certificates of components/tls, which has to stand before this one. Probes follow;
# whoever scrapes /metrics needs `scheme: https` (docs/reference/metrics.md). Needed where metrics are asked for by password.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: http.yaml
    target:
      kind: StatefulSet
