{{- if .Values.stableAddresses }}
{{- range $set := include "logcluster.sets" . | fromYamlArray }}
{{- range $index := until (int $set.replicas) }}
{{- $pod := printf "%s-%d" $set.name (add $set.first $index) }}
---
# A restarted pod has a new IP address, but this Service keeps its own, so cached DNS answers stay correct.
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "logcluster.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "logcluster.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range include "logcluster.ports" $set.processes | fromYamlArray }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
