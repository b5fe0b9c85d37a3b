"""The internals of a producer: routing records to partitions, batching, sending and retrying."""
