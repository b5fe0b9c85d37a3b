"""MQTT 3.1.1 and 5: the listener, and the sessions that are stored in the log. See docs/protocol/mqtt.md."""
