"""The values and errors of tiered storage."""
