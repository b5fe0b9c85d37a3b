"""Kafka's share group APIs (KIP-932), which are served by queues."""
