"""Compares logcluster with Apache Kafka, RabbitMQ, NATS JetStream and Redis: `python -m bench.compare`."""
