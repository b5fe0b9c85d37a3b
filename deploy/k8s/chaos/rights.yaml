# The suite may read its namespace, run commands in its pods, and delete pods and volume claims in it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: chaos
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: chaos
rules:
  - apiGroups: [""]
    resources: ["pods"]
    verbs: ["get", "list", "watch", "delete"]
  - apiGroups: [""]
    resources: ["pods/log", "services"]
    verbs: ["get"]
  - apiGroups: [""]
    resources: ["pods/exec"]
    verbs: ["create", "get"]
  - apiGroups: [""]
    resources: ["persistentvolumeclaims"]
    verbs: ["get", "delete"]
  - apiGroups: ["apps"]
    resources: ["statefulsets"]
    verbs: ["get"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: chaos
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: chaos
subjects:
  - kind: ServiceAccount
    name: chaos
---
# The label that allows chaos is on the Namespace, which is a cluster-scoped object.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: logcluster-chaos
rules:
  - apiGroups: [""]
    resources: ["namespaces"]
    verbs: ["get"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: logcluster-chaos
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: logcluster-chaos
subjects:
  - kind: ServiceAccount
    name: chaos
    namespace: logcluster
