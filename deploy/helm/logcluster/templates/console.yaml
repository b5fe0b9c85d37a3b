{{- if (.Values.console).enabled }}
{{- include "logcluster.checkConsole" . }}
{{- $console := .Values.console }}
{{- $name := include "logcluster.consoleName" . }}
{{- $namespace := .Release.Namespace }}
{{- $selector := include "logcluster.consoleSelector" . }}
{{- $certificate := include "logcluster.consoleCertificateSecret" . }}
{{- $probe := dict "path" "/healthz" "port" "console" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "logcluster.consoleMetadata" . | nindent 2 }}
spec:
  # Logins and charts are in memory.
  replicas: 1
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml (merge (fromYaml $selector) (dict "logcluster-client" "true") .Values.podLabels) | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      {{- include "logcluster.podFields" . | nindent 6 }}
      {{- include "logcluster.placement" $console | indent 6 }}
      containers:
        - name: console
          {{- include "logcluster.imageFields" . | nindent 10 }}
          args: ["console"]
          env:
            - name: LOGCLUSTER_BOOTSTRAP
              value: {{ include "logcluster.name" . }}.{{ $namespace }}.svc:7070
            - name: LOGCLUSTER_CONSOLE_HOST
              value: {{ dig "listeners" "host" "0.0.0.0" .Values.settings | quote }}
            - name: LOGCLUSTER_CONSOLE_ALLOW_HOST
              value: {{ $name }},{{ $name }}.{{ $namespace }},{{ $name }}.{{ $namespace }}.svc,{{ $name }}.{{ $namespace }}.svc.{{ .Values.clusterDomain }}
            {{- with $console.publicUrl }}
            - name: LOGCLUSTER_CONSOLE_PUBLIC_URL
              value: {{ trimSuffix "/" . | quote }}
            {{- end }}
            {{- if $console.readOnly }}
            - name: LOGCLUSTER_CONSOLE_READ_ONLY
              value: "true"
            {{- end }}
            {{- if not .Values.admin.passwordSecret }}
            # Without an Ingress, only pods that have full access to the brokers can reach the console.
            - name: LOGCLUSTER_CONSOLE_ALLOW_ANONYMOUS
              value: "true"
            {{- end }}
            {{- if $console.historyPasswordSecret }}
            - name: LOGCLUSTER_USER
              value: console
            - name: LOGCLUSTER_PASSWORD_FILE
              value: /run/secrets/history/password
            {{- end }}
            {{- if .Values.tls.enabled }}
            - name: LOGCLUSTER_TLS_CA_FILE
              value: /etc/logcluster/ca/ca.crt
            {{- end }}
            {{- if $certificate }}
            - name: LOGCLUSTER_TLS_CERT_FILE
              value: /etc/logcluster/tls/tls.crt
            - name: LOGCLUSTER_TLS_KEY_FILE
              value: /etc/logcluster/tls/tls.key
            {{- end }}
          ports:
            - name: console
              containerPort: 7078
          # The probes ignore the cluster's state, because the console is needed most when the cluster is in trouble.
          startupProbe:
            {{- include "logcluster.probe" $probe | nindent 12 }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 60
          readinessProbe:
            {{- include "logcluster.probe" $probe | nindent 12 }}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            {{- include "logcluster.probe" $probe | nindent 12 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml $console.resources | nindent 12 }}
          {{- include "logcluster.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            {{- if $console.historyPasswordSecret }}
            - name: history
              mountPath: /run/secrets/history
              readOnly: true
            {{- end }}
            {{- if .Values.tls.enabled }}
            - name: ca
              mountPath: /etc/logcluster/ca
              readOnly: true
            {{- end }}
            {{- if $certificate }}
            - name: certificate
              mountPath: /etc/logcluster/tls
              readOnly: true
            {{- end }}
      volumes:
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
        {{- with $console.historyPasswordSecret }}
        - name: history
          secret:
            secretName: {{ . | quote }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- if .Values.tls.enabled }}
        # Without the nodes' private key, which is in the same Secret.
        - name: ca
          secret:
            secretName: {{ include "logcluster.tlsSecret" . }}
            items:
              - key: ca.crt
                path: ca.crt
        {{- end }}
        {{- with $certificate }}
        - name: certificate
          secret:
            secretName: {{ . | quote }}
            defaultMode: 288 # 0440
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "logcluster.consoleMetadata" . | nindent 2 }}
spec:
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: http
      port: 7078
      targetPort: console
{{- if $console.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "logcluster.consoleMetadata" . | nindent 2 }}
  {{- with $console.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $console.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- if hasPrefix "https:" $console.publicUrl }}
  tls:
    - hosts: [{{ include "logcluster.consoleHost" . | quote }}]
      {{- with $console.ingress.tlsSecret }}
      secretName: {{ . | quote }}
      {{- end }}
  {{- end }}
  rules:
    - host: {{ include "logcluster.consoleHost" . | quote }}
      http:
        paths:
          - path: {{ (urlParse $console.publicUrl).path | trimSuffix "/" | default "/" | quote }}
            pathType: Prefix
            backend:
              service:
                name: {{ $name }}
                port:
                  name: http
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Admits the brokers' clients and the ingress controller. Network policies do not apply to `kubectl port-forward`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "logcluster.consoleMetadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- $selector | nindent 6 }}
  policyTypes: ["Ingress", "Egress"]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              logcluster-client: "true"
        - namespaceSelector:
            matchLabels:
              logcluster-client: "true"
      ports:
        - port: console
    {{- if $console.ingress.enabled }}
    - ports:
        - port: console
      {{- with $console.ingress.from }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "logcluster.selector" . | nindent 14 }}
      {{- include "logcluster.policyPorts" (dict "root" . "for" "nodes") | nindent 6 }}
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
---
# Lets the console read the nodes' metrics, which other clients cannot reach.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-metrics
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "logcluster.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "logcluster.selector" . | nindent 6 }}
  policyTypes: ["Ingress"]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- $selector | nindent 14 }}
      {{- include "logcluster.policyPorts" (dict "root" . "for" "monitoring") | nindent 6 }}
{{- end }}
{{- end }}
