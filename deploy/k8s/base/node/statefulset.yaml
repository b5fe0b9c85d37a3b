apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
    app.kubernetes.io/component: broker
spec:
  serviceName: logcluster-headless
  replicas: 3
  # Bootstrapping needs all voters at once, and recovery needs a majority. Updates still replace one pod at a time, from
  # the highest ordinal down, and wait for each to become ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  # Keep the data until an operator deletes the claim.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: logcluster
      app.kubernetes.io/component: broker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: logcluster
        app.kubernetes.io/component: broker
    spec:
      serviceAccountName: logcluster
      automountServiceAccountToken: false
      # Service link variables would start with LOGCLUSTER_, like settings.
      enableServiceLinks: false
      # preStop (up to 100 s) + controlled shutdown (10 s) + quorum handover (2 s) + closing listeners and logs.
      # Measurements: docs/reference/node-limits.md.
      terminationGracePeriodSeconds: 150
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Two replicas on one machine would be lost together.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: logcluster
                  app.kubernetes.io/component: broker
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: logcluster
              app.kubernetes.io/component: broker
      containers:
        - name: logcluster
          image: logcluster
          imagePullPolicy: IfNotPresent
          args: ["serve"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LOGCLUSTER_CONFIG
              value: /etc/logcluster/node.toml
            # This name resolves before the pod is ready, and does not change when the pod moves.
            - name: LOGCLUSTER_LISTENERS_ADVERTISED_HOST
              value: $(POD_NAME).logcluster-headless.$(POD_NAMESPACE).svc
            # Spreads replicas over zones. May be empty if Kubernetes does not copy this label to pods
            # (docs/kubernetes.md, "Zones").
            - name: LOGCLUSTER_NODE_RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # The optional Secret with which nodes authenticate to each other (docs/kubernetes.md, "Users").
            - name: LOGCLUSTER_SECURITY_SECRET_FILE
              valueFrom:
                secretKeyRef:
                  name: logcluster-secret
                  key: path
                  optional: true
          envFrom:
            - configMapRef:
                name: logcluster-environment
          ports:
            - name: grpc
              containerPort: 7070
            - name: lane
              containerPort: 7071
            - name: http
              containerPort: 7072
            - name: kafka
              containerPort: 9092
          # Log recovery after a crash can take long, and a restart would start it again.
          startupProbe:
            httpGet:
              path: /startupz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
          # Ready means registered, not fenced and fully in sync. Rolling updates and evictions wait for this.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # Checks only that the process responds. A restart does not fix a lost quorum.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              exec:
                command: ["logcluster", "broker", "drain", "--self", "--wait", "--timeout", "100s"]
          resources:
            requests:
              cpu: 500m
              memory: 2Gi
            limits:
              # Equal to the request, because brokers rely on the page cache. There is no CPU limit, because a throttled
              # broker misses heartbeats.
              memory: 2Gi
          securityContext:
            privileged: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/logcluster
            - name: config
              mountPath: /etc/logcluster
              readOnly: true
            - name: secret
              mountPath: /run/secrets/logcluster
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: secret
          secret:
            secretName: logcluster-secret
            optional: true
            defaultMode: 0440
        - name: config
          configMap:
            name: logcluster-config
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: logcluster
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 20Gi
