# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
# Only the init container uses this account, to read the pod's Services and its machine's labels and addresses.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
rules:
  - apiGroups: [""]
    resources: ["services"]
    verbs: ["get"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: logcluster
subjects:
  - kind: ServiceAccount
    name: logcluster
