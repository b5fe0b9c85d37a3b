"""The parts of `client.dead_letters`."""
