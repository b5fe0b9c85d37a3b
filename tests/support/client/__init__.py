"""Fake clusters for tests of the client."""
