"""Reads a live log again in steps, to find damage that no reader has found."""
