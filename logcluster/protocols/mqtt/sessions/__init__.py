"""A broker's part of MQTT: the session shards that it leads, and its listener's links to all shards."""
