"""Samples a cluster through the client and assesses its health, for `top`, `doctor` and other front ends."""
