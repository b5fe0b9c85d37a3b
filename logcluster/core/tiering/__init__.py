"""The formats and rules of tiered storage. See docs/protocol/tiering.md."""
