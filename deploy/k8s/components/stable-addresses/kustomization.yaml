# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Gives each broker pod a Service, so that its address survives a restart. Pods without one keep their names
# in the headless Service. In LOGCLUSTER_QUORUM_VOTERS, use addresses such as logcluster-0:7071.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - services
patches:
  - path: ports.yaml
    target:
      kind: Service
      name: logcluster-[0-9]+
      annotationSelector: logcluster.io/brokers-per-pod,logcluster.io/brokers-per-pod!=1
