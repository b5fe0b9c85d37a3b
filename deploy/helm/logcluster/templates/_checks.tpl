{{/* Rejects combinations of values that the schema cannot express. */}}
{{- define "logcluster.checkValues" -}}
{{- $values := .Values -}}
{{- $external := $values.external -}}
{{- $monitor := $values.monitoring.podMonitor -}}
{{- $hasUsers := $values.admin.passwordSecret -}}
{{- $name := include "logcluster.name" . -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,39}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot prefix the names of pods and Services: it must start with a letter, and have at most 41 letters, digits and hyphens. Choose another release name, or set fullnameOverride." $name) -}}
{{- end -}}
{{- if and (not $values.controllers.dedicated) (lt (int $values.brokers.replicas) (int $values.controllers.voters)) -}}
{{- fail (printf "brokers.replicas is %v, but the first %v pods are the voters. A running cluster cannot shrink below that. For a new cluster, lower controllers.voters too, or set controllers.dedicated." $values.brokers.replicas $values.controllers.voters) -}}
{{- end -}}
{{- if and (or $values.tls.http $values.tls.existingSecret (eq $values.tls.clientAuth "required")) (not $values.tls.enabled) -}}
{{- fail "tls.existingSecret, tls.http and tls.clientAuth require tls.enabled=true." -}}
{{- end -}}
{{- if and $hasUsers $values.clusterSecret.optional -}}
{{- fail "admin.passwordSecret requires nodes that authenticate to each other. Set clusterSecret.optional=false." -}}
{{- end -}}
{{- if and (not $hasUsers) (or $values.apply.users $values.apply.acls $monitor.passwordSecret) -}}
{{- fail "apply.users, apply.acls and monitoring.podMonitor.passwordSecret require a first user. Set admin.passwordSecret." -}}
{{- end -}}
{{- if and $hasUsers (hasKey (default dict $values.apply.users) $values.admin.user) -}}
{{- fail (printf "apply.users lists %q, who is already defined by the admin values. Remove it from apply.users." $values.admin.user) -}}
{{- end -}}
{{- if and $monitor.passwordSecret (not $values.tls.http) -}}
{{- fail "monitoring.podMonitor.passwordSecret requires tls.http=true, because Prometheus sends the password." -}}
{{- end -}}
{{- if and $monitor.enabled $hasUsers (not $monitor.passwordSecret) (not (dig "security" "open_metrics" false $values.settings)) -}}
{{- fail "With users, Prometheus must authenticate. Set monitoring.podMonitor.passwordSecret, or settings.security.open_metrics=true." -}}
{{- end -}}
{{- with $values.tiering -}}
{{- $hasCredentials := or .credentialsSecret .serviceAccountAnnotations .instanceCredentials -}}
{{- if and .url (not $hasCredentials) -}}
{{- fail "tiering.url requires credentials. Set tiering.credentialsSecret, tiering.serviceAccountAnnotations or tiering.instanceCredentials." -}}
{{- end -}}
{{- if and (not .url) (or $hasCredentials .endpoint .env) -}}
{{- fail "The tiering values have no effect without tiering.url." -}}
{{- end -}}
{{- range $variable, $_ := .env -}}
{{- if regexMatch "(SECRET|_KEY|_TOKEN)$" $variable -}}
{{- fail (printf "tiering.env is stored in a ConfigMap. Put %s into tiering.credentialsSecret." $variable) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if ne $external.type "none" -}}
{{- if not (or $hasUsers $external.allowAnonymous) -}}
{{- fail "external.type would expose a cluster without users, in which every client has full access. Set admin.passwordSecret, or external.allowAnonymous=true if you intend that." -}}
{{- end -}}
{{- if and $external.host (or $external.domain (and (ne $external.type "NodePort") (not $external.singleService))) -}}
{{- fail "external.host requires external.type=NodePort or external.singleService, and excludes external.domain. Each load balancer has its own address." -}}
{{- end -}}
{{- $manager := $values.tls.certManager -}}
{{- if and $values.tls.enabled (not (or $values.tls.existingSecret $external.domain $external.host $manager.dnsNames $manager.ipAddresses)) -}}
{{- fail "The certificate would not cover the external addresses. Set external.domain or external.host, or list the addresses in tls.certManager." -}}
{{- end -}}
{{- $lastPort := add $external.nodePort 9 (ternary (mul 10 $values.brokers.replicas $values.brokers.processes) 0 (not $external.singleService)) -}}
{{- if and (eq $external.type "NodePort") (le (int $external.nodePort) 32767) (gt $lastPort 32767) -}}
{{- fail (printf "The node ports would end at %v, above 32767. Lower external.nodePort." $lastPort) -}}
{{- end -}}
{{- else if or $external.domain $external.host $external.singleService -}}
{{- fail "external.domain, external.host and external.singleService have no effect unless external.type is LoadBalancer or NodePort." -}}
{{- end -}}
{{- end }}

{{/* Rejects changes that a running cluster cannot follow. It needs the API server, so `helm template` skips it. */}}
{{- define "logcluster.checkUpgrade" -}}
{{- $name := include "logcluster.name" . -}}
{{- range $set := include "logcluster.sets" . | fromYamlArray -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $set.name -}}
{{- $storage := (get $.Values $set.values).storage -}}
{{- $claim := (first .spec.volumeClaimTemplates).spec -}}
{{- if or (ne $claim.resources.requests.storage $storage.size) (ne (default "" $claim.storageClassName) $storage.className) -}}
{{- fail (printf "Kubernetes cannot change the volumes of the StatefulSet %s. Set %s.storage to size %s and className %q, or see docs/kubernetes.md, \"Storage\"." $set.name $set.values $claim.resources.requests.storage (default "" $claim.storageClassName)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $container := first .spec.template.spec.containers -}}
{{- $before := default dict (lookup "v1" "ConfigMap" $.Release.Namespace (first $container.envFrom).configMapRef.name).data -}}
{{- $after := include "logcluster.environment" $ | fromYaml -}}
{{- if and $before (ne $before.LOGCLUSTER_CLUSTER_ID $after.LOGCLUSTER_CLUSTER_ID) -}}
{{- fail (printf "The cluster ID cannot change. Set clusterId=%s." $before.LOGCLUSTER_CLUSTER_ID) -}}
{{- end -}}
{{- $voters := regexReplaceAll "@[^,]*" (default "" $before.LOGCLUSTER_QUORUM_VOTERS) "" -}}
{{- if and $voters (ne $voters (regexReplaceAll "@[^,]*" $after.LOGCLUSTER_QUORUM_VOTERS "")) -}}
{{- fail (printf "The voters cannot change. Set controllers.voters=%d and controllers.dedicated=%t." (len (splitList "," $voters)) (hasPrefix "100" $voters)) -}}
{{- end -}}
{{- $processes := 0 -}}
{{- range .spec.template.spec.containers -}}
{{- if regexMatch "^logcluster(-[0-9]+)?$" .name }}{{ $processes = add1 $processes }}{{ end -}}
{{- end -}}
{{- $exposed := dig "spec" "type" "" (lookup "v1" "Service" $.Release.Namespace (printf "%s-external" $name)) -}}
{{- if and (gt (int $.Values.brokers.processes) $processes) (eq $exposed "NodePort") (eq $.Values.external.type "NodePort") (not $.Values.external.singleService) -}}
{{- fail "Raising brokers.processes renumbers the node ports, which are in use. Upgrade with external.type=none first." -}}
{{- end -}}
{{- /* Otherwise the pods would restart, and reject every client, before the hook misses the password. */ -}}
{{- range list $.Values.admin.passwordSecret $.Values.tls.existingSecret $.Values.clusterSecret.existingSecret ($.Values.tiering).credentialsSecret (include "logcluster.consoleHistorySecret" $) (include "logcluster.registryPasswordSecret" $) (include "logcluster.standbyPasswordSecret" $) | compact -}}
{{- if not (lookup "v1" "Secret" $.Release.Namespace .) -}}
{{- fail (printf "The Secret %s does not exist in the namespace %s. Create it before the upgrade." . $.Release.Namespace) -}}
{{- end -}}
{{- end -}}
{{- $hadTls := contains "LOGCLUSTER_TLS_CERT_FILE" (toJson $container.env) -}}
{{- if and .status.readyReplicas $.Values.tls.enabled (not $hadTls) (ne (default "" $after.LOGCLUSTER_TLS_ACCEPT_PLAIN) "true") -}}
{{- fail "The running nodes do not use TLS, and could not reach the restarted ones. Upgrade with settings.tls.accept_plain=true first, and remove it in a second upgrade." -}}
{{- end -}}
{{- if and .status.readyReplicas $hadTls (not $.Values.tls.enabled) (ne (default "" $before.LOGCLUSTER_TLS_ACCEPT_PLAIN) "true") -}}
{{- fail "The running nodes require TLS, but tls.enabled is false. Pass the values of the installation. To turn TLS off, upgrade with settings.tls.accept_plain=true first." -}}
{{- end -}}
{{- else -}}
{{- /* Without a StatefulSet, the hook cannot know how many pods the kept data had. */ -}}
{{- $claim := printf "data-%s-%d" $name (int .Values.brokers.replicas) -}}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim -}}
{{- fail (printf "The claim %s is from an installation with more than %d pods, and may hold the only copy of a partition. Raise brokers.replicas to the number of claims, and scale down afterwards. If you had scaled down already, delete the claims of the removed pods instead." $claim (int .Values.brokers.replicas)) -}}
{{- end -}}
{{- end -}}
{{- end }}
