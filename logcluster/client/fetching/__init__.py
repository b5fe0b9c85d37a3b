"""The internals of a consumer: positions, prefetching and decoding."""
