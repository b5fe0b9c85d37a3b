# An example for a cluster of three nodes with fixed addresses; every node serves /metrics on listeners.http_port.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - rules.yaml
scrape_configs:
  - job_name: logcluster
    static_configs:
      - targets: ["broker-0:7072", "broker-1:7072", "broker-2:7072"]
    # In a cluster with users, one that may describe it (docs/reference/metrics.md); passwords need TLS, tls.http on the nodes.
    # scheme: https
    # tls_config: {ca_file: ca.crt}
    # basic_auth: {username: monitor, password_file: monitor.password}
