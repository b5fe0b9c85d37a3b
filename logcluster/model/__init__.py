"""Shared values and limits: ids, leader epochs, the error tree and invariants. Uses only the standard library."""
