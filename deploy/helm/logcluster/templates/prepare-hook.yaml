{{- /* Creates the cluster secret, and decommissions the brokers that a change removes. If it fails, nothing is changed. */}}
{{- define "logcluster.prepareMetadata" -}}
name: {{ include "logcluster.name" .root }}-prepare
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "logcluster.labels" .root | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade,pre-rollback
  helm.sh/hook-weight: {{ .weight | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- $name := include "logcluster.name" . }}
{{- $createsSecret := not (or .Values.clusterSecret.existingSecret .Values.clusterSecret.optional) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "logcluster.prepareMetadata" (dict "root" . "weight" -1) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "logcluster.prepareMetadata" (dict "root" . "weight" -1) | nindent 2 }}
rules:
  - apiGroups: ["apps"]
    resources: ["statefulsets"]
    resourceNames: [{{ $name | quote }}]
    verbs: ["get", "patch"]
  {{- if $createsSecret }}
  - apiGroups: [""]
    resources: ["secrets"]
    resourceNames: [{{ include "logcluster.clusterSecret" . | quote }}]
    verbs: ["get"]
  # Kubernetes cannot restrict "create" to a name.
  - apiGroups: [""]
    resources: ["secrets"]
    verbs: ["create"]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "logcluster.prepareMetadata" (dict "root" . "weight" -1) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-prepare
subjects:
  - kind: ServiceAccount
    name: {{ $name }}-prepare
    namespace: {{ .Release.Namespace | quote }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "logcluster.prepareMetadata" (dict "root" . "weight" 0) | nindent 2 }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "logcluster.jobPodMetadata" (dict "root" . "component" "prepare") | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}-prepare
      {{- include "logcluster.jobPodFields" . | nindent 6 }}
      containers:
        - name: prepare
          args:
            - kubernetes
            - prepare
            - --statefulset={{ $name }}
            - --brokers={{ .Values.brokers.replicas }}
            - --processes={{ .Values.brokers.processes }}
            - --timeout={{ .Values.scaling.timeout }}
            {{- if $createsSecret }}
            - --create-secret={{ include "logcluster.clusterSecret" . }}
            {{- end }}
          {{- include "logcluster.jobContainerFields" . | nindent 10 }}
      volumes:
        {{- include "logcluster.jobVolumes" (dict "root" . "optional" true) | nindent 8 }}
