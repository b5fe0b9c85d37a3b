"""Deployments and clients on the Kubernetes node of `scripts/one-node`, for tests and benchmarks."""
