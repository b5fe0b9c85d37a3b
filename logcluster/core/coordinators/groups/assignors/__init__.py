"""Assignors: pure functions from subscriptions, topics and current assignments to a target.

Start reading at `registry`.
"""
