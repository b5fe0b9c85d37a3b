{{- $name := include "logcluster.name" . -}}
# Gives each pod a DNS name immediately, because nodes must reach each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "logcluster.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "logcluster.selector" . | nindent 4 }}
  ports:
    {{- range include "logcluster.ports" .Values.brokers.processes | fromYamlArray }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
    {{- end }}
---
# The bootstrap address: any ready broker. Clients then connect to each broker by name.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "logcluster.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "logcluster.selector" . | nindent 4 }}
    app.kubernetes.io/component: broker
  ports:
    {{- range include "logcluster.ports" 1 | fromYamlArray }}
    {{- if has "clients" .for }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
    {{- end }}
    {{- end }}
