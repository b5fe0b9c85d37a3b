"""Reads data directories without changing them, whether or not a node is running on them."""
