"""The parts of `client.dead_letters`: which dead letters are undecided, and where they may be sent."""
