"""The internal service of tiered storage."""
