"""Workloads of the Go, TypeScript and Java libraries, behind a load balancer."""
