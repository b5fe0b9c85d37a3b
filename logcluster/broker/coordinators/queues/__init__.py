"""Queue state on one broker: the shards that it stores, and the client for shards on other brokers."""
