# Waits for every broker, writes records to a temporary topic, and reads them back.
{{- $brokers := mul .Values.brokers.replicas .Values.brokers.processes }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "logcluster.name" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  {{- include "logcluster.jobPodMetadata" (dict "root" . "component" "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    # The pod is kept for `helm test --logs`.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  automountServiceAccountToken: false
  {{- include "logcluster.jobPodFields" . | nindent 2 }}
  containers:
    - name: test
      command:
        - sh
        - -ec
        - |
          logcluster cluster wait --brokers {{ $brokers }} --timeout 2m
          topic=helm-test-$(date +%s)
          logcluster topic create "$topic" -p {{ $brokers }}
          trap 'logcluster topic delete "$topic" --yes' EXIT
          seq 1000 > /tmp/sent
          logcluster produce "$topic" --acks all < /tmp/sent
          logcluster consume "$topic" --from beginning --until end | sort -n | cmp - /tmp/sent
          echo "ok: 1000 records were written and read back"
      {{- include "logcluster.jobContainerFields" . | nindent 6 }}
  volumes:
    {{- include "logcluster.jobVolumes" (dict "root" . "optional" false) | nindent 4 }}
