"""Replication of one partition as pure decisions: the high watermark, the ISR, truncation and duplicate detection.

This package does no I/O, and imports only `core.metadata` and `model`. Read `leader` first (when a write is
acknowledged), then `follower` (what is truncated after a leader change), then `producer_state` (how a retry is
detected).
"""
