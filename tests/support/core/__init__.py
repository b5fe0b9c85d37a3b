"""Test benches for the pure state machines."""
