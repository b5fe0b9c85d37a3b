"""The record batch format: Kafka's format v2, used on the wire, on disk and in replication.

The package is pure. It may import only `model`, aiokafka's compiled codec and the compression libraries. Start at
`header` (layout, reading, stamping), then read `batch` (validation, decoding), `builder`, `control` (transaction
markers) and `compression`. `reference` is a slow, independent implementation that tests compare against.

This file imports nothing, because aiokafka takes about 50 ms to load.
"""
