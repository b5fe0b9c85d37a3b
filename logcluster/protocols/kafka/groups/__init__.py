"""Kafka's consumer group APIs: both membership protocols, committed offsets and group administration."""
