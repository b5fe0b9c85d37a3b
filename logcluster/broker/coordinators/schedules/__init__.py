"""Stores scheduled records until they are due, and then sends them to their partitions."""
