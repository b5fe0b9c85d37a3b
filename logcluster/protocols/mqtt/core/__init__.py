"""MQTT without I/O: packets, topic filters, and the state of sessions."""
