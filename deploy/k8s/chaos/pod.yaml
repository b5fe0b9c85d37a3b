# Idles until you run scenarios in it. Results stay in /results until the pod is deleted.
apiVersion: v1
kind: Pod
metadata:
  name: chaos
  labels:
    app.kubernetes.io/name: logcluster-chaos
    # The network policy admits pods with this label.
    logcluster-client: "true"
spec:
  serviceAccountName: chaos
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: chaos
      image: logcluster-chaos
      imagePullPolicy: IfNotPresent
      command: ["sleep", "infinity"]
      env:
        - name: LOGCLUSTER_CHAOS_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
      resources:
        requests:
          cpu: 500m
          memory: 1Gi
        limits:
          memory: 4Gi
      securityContext:
        privileged: false
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: ["ALL"]
      volumeMounts:
        - name: results
          mountPath: /results
        - name: tmp
          mountPath: /tmp
  volumes:
    - name: results
      emptyDir: {}
    - name: tmp
      emptyDir: {}
