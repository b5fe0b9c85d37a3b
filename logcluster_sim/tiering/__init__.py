"""Tiered storage in the simulator: an object store with faults, clients of tiered topics, and their invariants."""
