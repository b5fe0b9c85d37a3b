"""Browses, searches, formats and exports the records of a topic. No module here knows HTTP."""
