# Nodes never call the Kubernetes API, so this account has no permissions and no token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
automountServiceAccountToken: false
