"""Support for tests of the simulator."""
