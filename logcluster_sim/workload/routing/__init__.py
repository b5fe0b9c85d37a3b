"""The workload of exchanges and named queues. Its clients run inside the brokers, where a listener would."""
