"""One view of the properties that AMQP, MQTT and SQS store in a record's headers."""
