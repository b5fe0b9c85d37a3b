apiVersion: v2
name: logcluster
description: A replicated commit log and message queue that also serves Kafka and RabbitMQ clients
type: application
version: 0.15.0
appVersion: 0.15.0
kubeVersion: ">=1.27.0-0"
keywords: [log, kafka, amqp, mqtt, queue, streaming]
