# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: logcluster.logcluster
  labels:
    app.kubernetes.io/name: logcluster
rules:
  - apiGroups: [""]
    resources: ["nodes"]
    verbs: ["get"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: logcluster.logcluster
  labels:
    app.kubernetes.io/name: logcluster
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: logcluster.logcluster
subjects:
  - kind: ServiceAccount
    name: logcluster
