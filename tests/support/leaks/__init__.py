"""Shared code of the tests that look for leaks."""
