"""Replication of one partition as pure decisions: the high watermark, the ISR, truncation and duplicate detection.

This package is pure and imports only `core.metadata` and `model`. Read `leader` first, then `follower`, then
`producer_state`.
"""
