"""Carries out the decisions of `core` on disk and over the network. `requests` handles what clients ask for."""
