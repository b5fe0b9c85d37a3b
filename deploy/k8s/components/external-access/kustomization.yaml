# A load balancer and a DNS name for each of three brokers, for clients outside Kubernetes. Copy it and change the
# domain and the count, or use `logcluster generate k8s --external-domain`.
#
# A broker advertises one name to both clients and brokers, so the name must also resolve inside Kubernetes. kube-proxy
# keeps that traffic internal. Voter addresses do not change.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - services.yaml
patches:
  - path: advertised-host.yaml
    target:
      kind: StatefulSet
      labelSelector: app.kubernetes.io/component=broker
  - path: network-policy.yaml
    target:
      kind: NetworkPolicy
      name: logcluster
