"""Hosted replicas: their logs, roles, replication streams and periodic maintenance. `core.replication` decides."""
