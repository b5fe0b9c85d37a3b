# Used by scripts/generate-clients. go.mod pins the plugins.
version: v2
clean: true
inputs:
  - directory: ../../proto
    paths: [../../proto/logcluster/v1]
managed:
  enabled: true
  override:
    - file_option: go_package
      value: logcluster.example/clients/go/logclusterv1
plugins:
  - local: [go, tool, protoc-gen-go]
    out: logclusterv1
    opt: module=logcluster.example/clients/go/logclusterv1
  - local: [go, tool, protoc-gen-go-grpc]
    out: logclusterv1
    opt: module=logcluster.example/clients/go/logclusterv1
