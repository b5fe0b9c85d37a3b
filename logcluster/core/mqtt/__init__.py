"""The formats of stored MQTT messages and sessions, which clients and backups also read."""
