"""`logcluster generate`: files for Kubernetes, Prometheus and Grafana."""
