{{/*
The ports of a node. Containers, Services and the network policy are derived from this list.

  for:       who connects, out of nodes, clients and monitoring
  external:  the port that serves the same protocol to clients outside Kubernetes
  nodePort:  the offset within a broker's ten node ports
  direct:    its clients must be able to reach each broker
*/}}
{{- define "logcluster.portTable" -}}
- {name: grpc, port: 7070, for: [nodes, clients], external: 7170, nodePort: 0}
- {name: lane, port: 7071, for: [nodes, clients], external: 7171, nodePort: 1, direct: true}
- {name: http, port: 7072, for: [nodes, monitoring]}
- {name: kafka, port: 9092, for: [clients], external: 9192, nodePort: 3, direct: true}
- {name: amqp, port: 5672, for: [clients], external: 5772, nodePort: 4}
- {name: mqtt, port: 1883, for: [clients], external: 1983, nodePort: 5}
- {name: sqs, port: 9324, for: [clients], external: 9424, nodePort: 6}
{{- end }}

{{/* The ports of the given number of processes, as a YAML list. Each process adds 10 to every port. */}}
{{- define "logcluster.ports" -}}
{{- range $process := until (int .) }}
{{- range include "logcluster.portTable" . | fromYamlArray }}
- name: {{ .name }}{{ if $process }}-{{ $process }}{{ end }}
  process: {{ $process }}
  port: {{ add .port (mul 10 $process) }}
  for: {{ toJson .for }}
  {{- if .external }}
  perBroker: {{ or .direct (gt $process 0) }}
  external: {{ add .external (mul 10 $process) }}
  nodePort: {{ add .nodePort (mul 10 $process) }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
