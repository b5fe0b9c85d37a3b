"""Follows an Apache Kafka cluster. See docs/reference/standby-kafka.md."""

from logcluster.apps.standby.kafka.opening import is_kafka, open_kafka_source

__all__ = ["is_kafka", "open_kafka_source"]
