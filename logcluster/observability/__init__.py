"""A node's log output, and the statistics of its process. Metrics are in `metrics`."""
