"""Log compaction as pure decisions: which part of a log may be compacted, whether that is worthwhile, and what is kept.

This package is pure and imports only `model` and `record`. Read `plan` first, then `selection` and `key_map`.
`storage/compaction.py` does the file work. Source: Kafka's LogCleaner; differences are noted where they occur.
"""
