# Used by `npm run build`. package.json pins buf and the plugin.
version: v2
clean: true
inputs:
  - directory: ../../proto
    paths: [../../proto/logcluster/v1]
plugins:
  - local: protoc-gen-ts_proto
    out: build
    strategy: all
    opt:
      - outputServices=grpc-js
      - env=node
      - forceLong=bigint
      - importSuffix=.js
      - useExactTypes=false
