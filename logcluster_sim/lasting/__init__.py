"""Lasting faults: one fault begins and stays, and clients with default settings must be served meanwhile."""
