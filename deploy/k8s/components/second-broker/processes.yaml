# Each container sets its process number, which determines its ID, ports and directory (docs/operations.md, "Every core
# of a machine").
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: LOGCLUSTER_NODE_PROCESSES, value: "2"}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: LOGCLUSTER_NODE_PROCESS, value: "0"}
- op: add
  path: /spec/template/spec/containers/1/env/-
  value: {name: LOGCLUSTER_NODE_PROCESSES, value: "2"}
- op: add
  path: /spec/template/spec/containers/1/env/-
  value: {name: LOGCLUSTER_NODE_PROCESS, value: "1"}
- op: replace
  path: /spec/template/spec/containers/1/name
  value: logcluster-1
- op: replace
  path: /spec/template/spec/containers/1/ports
  value:
    - {name: grpc-1, containerPort: 7080}
    - {name: lane-1, containerPort: 7081}
    - {name: http-1, containerPort: 7082}
    - {name: kafka-1, containerPort: 9102}
- op: replace
  path: /spec/template/spec/containers/1/startupProbe/httpGet/port
  value: http-1
- op: replace
  path: /spec/template/spec/containers/1/readinessProbe/httpGet/port
  value: http-1
- op: replace
  path: /spec/template/spec/containers/1/livenessProbe/httpGet/port
  value: http-1
