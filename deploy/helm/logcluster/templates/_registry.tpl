{{- define "logcluster.registryUrl" -}}
{{ ternary "https" "http" .Values.tls.enabled }}://{{ include "logcluster.name" . }}-registry.{{ .Release.Namespace }}.svc:7077
{{- end }}

{{/* The Secret with the registry's certificate, which it presents to its clients and to the brokers. */}}
{{- define "logcluster.registryCertificateSecret" -}}
{{- if .Values.tls.enabled -}}
{{ default (printf "%s-registry-tls" (include "logcluster.name" .)) .Values.schemaRegistry.certificateSecret }}
{{- end -}}
{{- end }}

{{/* The Secret with the password of the user "registry", if there is one. */}}
{{- define "logcluster.registryPasswordSecret" -}}
{{- if (.Values.schemaRegistry).enabled }}{{ .Values.schemaRegistry.passwordSecret }}{{ end }}
{{- end }}

{{- define "logcluster.checkRegistry" -}}
{{- $values := .Values -}}
{{- $registry := $values.schemaRegistry -}}
{{- if $values.admin.passwordSecret -}}
{{- if not $registry.passwordSecret -}}
{{- fail "In a cluster with users, the schema registry needs an account. Set schemaRegistry.passwordSecret to a Secret with the key \"password\"." -}}
{{- end -}}
{{- if or (eq $values.admin.user "registry") (hasKey (default dict $values.apply.users) "registry") -}}
{{- fail "schemaRegistry.passwordSecret creates the user \"registry\", but admin.user or apply.users has that name too. Rename that user." -}}
{{- end -}}
{{- else if $registry.passwordSecret -}}
{{- fail "schemaRegistry.passwordSecret requires a first user. Set admin.passwordSecret, or remove it." -}}
{{- end -}}
{{- if not $values.tls.enabled -}}
{{- if $registry.certificateSecret -}}
{{- fail "schemaRegistry.certificateSecret has no effect unless tls.enabled is true." -}}
{{- end -}}
{{- else if and $values.tls.existingSecret (not $registry.certificateSecret) -}}
{{- fail (printf "With TLS, the schema registry serves HTTPS. Set schemaRegistry.certificateSecret to a Secret with a certificate for %s." (urlParse (include "logcluster.registryUrl" .)).hostname) -}}
{{- else if eq $registry.certificateSecret (include "logcluster.tlsSecret" .) -}}
{{- fail "schemaRegistry.certificateSecret is the nodes' certificate, with which the registry could act as a node. Issue one for the registry." -}}
{{- end -}}
{{- end }}
