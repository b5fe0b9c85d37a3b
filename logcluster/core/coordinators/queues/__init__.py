"""Decisions about stored queue state: which leader may read and write it, and when it is removed."""
