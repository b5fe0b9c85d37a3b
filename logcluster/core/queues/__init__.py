"""Queues as pure decisions: which records of a partition a group's workers receive, and how each record ends.

This package is pure and imports only `model`. Start reading at `queue_partition`.
"""
