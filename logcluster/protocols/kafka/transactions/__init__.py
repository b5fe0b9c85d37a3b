"""Kafka's APIs for producer ids and transactions."""
