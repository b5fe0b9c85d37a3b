# Enables TLS on the lane, gRPC and Kafka ports, including between nodes. cert-manager issues and renews the
# certificate, which is mounted at /etc/logcluster/tls (tls.crt, tls.key, ca.crt) and reloaded automatically. Probes and
# metrics stay on plain HTTP. The command line in the pods, including preStop, reads the same variables.
#
# To require client certificates, add LOGCLUSTER_TLS_CLIENT_AUTH=required to logcluster-environment.
# To migrate a running plaintext cluster, temporarily add LOGCLUSTER_TLS_ACCEPT_PLAIN=true (docs/security.md).
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - certificate.yaml
patches:
  - path: mount.yaml
    target:
      kind: StatefulSet
  - path: environment.yaml
    target:
      kind: StatefulSet
