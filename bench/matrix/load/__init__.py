"""The load generators: one program for each language."""
