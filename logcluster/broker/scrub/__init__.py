"""The background scrub: finds silent damage in the local logs, and has it repaired (docs/protocol/storage.md)."""
