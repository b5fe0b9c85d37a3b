apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "logcluster.name" . }}-config
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "logcluster.labels" . | nindent 4 }}
data:
  node.toml: |
    {{- .Files.Get "files/node.toml" | trim | nindent 4 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "logcluster.name" . }}-environment
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "logcluster.labels" . | nindent 4 }}
data:
  {{- include "logcluster.environment" . | nindent 2 }}
