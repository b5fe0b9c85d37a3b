{{- $external := .Values.external }}
{{- if ne $external.type "none" }}
{{- $name := include "logcluster.name" . }}
{{- $processes := int .Values.brokers.processes }}
{{- /* The bootstrap Service comes first, as ordinal -1. */}}
{{- range $ordinal := untilStep -1 (ternary (int .Values.brokers.replicas) 0 (not $external.singleService)) 1 }}
{{- $isBootstrap := lt $ordinal 0 }}
{{- $target := ternary $name (printf "%s-%d" $name $ordinal) $isBootstrap }}
{{- $firstPort := add $external.nodePort (ternary 0 (add 10 (mul 10 $ordinal $processes)) $isBootstrap) }}
{{- $annotations := deepCopy $external.annotations }}
{{- with $external.domain }}
{{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $target .) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $target }}-external
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "logcluster.labels" $ | nindent 4 }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $external.type }}
  {{- if eq $external.type "LoadBalancer" }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- /* Local keeps the client's address for ACLs, but a shared node port must work on every machine. */}}
  externalTrafficPolicy: {{ if and (eq $external.type "NodePort") (or $isBootstrap $external.host) }}Cluster{{ else }}Local{{ end }}
  publishNotReadyAddresses: {{ not $isBootstrap }}
  selector:
    {{- include "logcluster.selector" $ | nindent 4 }}
    {{- if $isBootstrap }}
    app.kubernetes.io/component: broker
    {{- else }}
    statefulset.kubernetes.io/pod-name: {{ $target }}
    {{- end }}
  ports:
    {{- range include "logcluster.ports" (ternary 1 $processes $isBootstrap) | fromYamlArray }}
    {{- if and .external (not (and .perBroker $external.singleService)) }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: ext-{{ .name }}
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $firstPort .nodePort }}
      {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
