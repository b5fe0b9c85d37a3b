"""The listener and the connection on which the Kafka, AMQP, MQTT and SQS ports are built."""
