"""Keeps a second cluster up to date at the same offsets, and promotes it. See docs/protocol/standby.md."""
