"""Runs with two clusters, in which the real standby follows a primary, is promoted, and hands the role back.

Start reading at `drill` (the phases of a run), then `book` (the rules) and `watch` (the checks of every batch).
"""
