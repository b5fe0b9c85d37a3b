# Patched by index, because a variable must follow the variables that it references. The test operation fails if the
# base changes.
- op: test
  path: /spec/template/spec/containers/0/env/3/name
  value: LOGCLUSTER_LISTENERS_ADVERTISED_HOST
- op: replace
  path: /spec/template/spec/containers/0/env/3/value
  value: $(POD_NAME).streams.example.net
