"""Tiered storage on a broker: uploads, reads and cleanup. See docs/protocol/tiering.md."""
