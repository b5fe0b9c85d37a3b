{{/* The Secret with the password of the user "standby", if there is one. */}}
{{- define "logcluster.standbyPasswordSecret" -}}
{{- if (.Values.standby).enabled }}{{ .Values.standby.passwordSecret }}{{ end }}
{{- end }}

{{- define "logcluster.checkStandby" -}}
{{- $values := .Values -}}
{{- $standby := $values.standby -}}
{{- if not $standby.source -}}
{{- fail "Set standby.source to the address of the cluster to follow: HOST:PORT, or kafka://HOST:PORT." -}}
{{- end -}}
{{- if $values.apply.prune -}}
{{- fail "apply.prune would delete the users, ACLs and quotas that the standby copies. Set it to false until the promotion." -}}
{{- end -}}
{{- if $values.admin.passwordSecret -}}
{{- if not $standby.passwordSecret -}}
{{- fail "In a cluster with users, the standby's follower needs an account. Set standby.passwordSecret to a Secret with the key \"password\"." -}}
{{- end -}}
{{- if or (eq $values.admin.user "standby") (hasKey (default dict $values.apply.users) "standby") -}}
{{- fail "standby.passwordSecret creates the user \"standby\", but admin.user or apply.users has that name too. Rename that user." -}}
{{- end -}}
{{- else if $standby.passwordSecret -}}
{{- fail "standby.passwordSecret requires a first user. Set admin.passwordSecret, or remove it." -}}
{{- end -}}
{{- if ne $values.tls.clientAuth "required" -}}
{{- if $standby.clientCertificateSecret -}}
{{- fail "standby.clientCertificateSecret has no effect unless tls.clientAuth is required." -}}
{{- end -}}
{{- else if not $standby.clientCertificateSecret -}}
{{- fail "The brokers require client certificates. Set standby.clientCertificateSecret to a Secret with a certificate for the follower." -}}
{{- else if eq $standby.clientCertificateSecret (include "logcluster.tlsSecret" .) -}}
{{- fail "standby.clientCertificateSecret is the nodes' certificate, with which the follower could act as a node. Issue one for the follower." -}}
{{- end -}}
{{- end }}
