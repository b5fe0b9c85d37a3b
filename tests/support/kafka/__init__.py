"""Clients and messages of the Kafka protocol."""
