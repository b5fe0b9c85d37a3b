"""The journal, which makes the small appends of all logs in a directory durable with one sync (ADR 74)."""
