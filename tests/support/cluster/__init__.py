"""Support for tests that run real servers or processes."""
