# Example for three nodes with fixed addresses. Every broker serves /metrics on listeners.http_port.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - rules.yaml
scrape_configs:
  - job_name: logcluster
    static_configs:
      - targets: ["broker-0:7072", "broker-1:7072", "broker-2:7072"]
    # If the cluster has users, scrape as a user with the describe permission on the cluster (docs/monitoring.md).
    # Passwords require tls.http on the nodes.
    # scheme: https
    # tls_config: {ca_file: ca.crt}
    # basic_auth: {username: monitor, password_file: monitor.password}
