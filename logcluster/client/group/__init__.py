"""The client side of consumer groups: finding the coordinator, membership, reading the assignment, and commits."""
