"""Coordinators: replicated state machines on ordinary partitions, written as pure decisions.

`machine` defines the interface between a coordinator and the runtime. Each kind of coordinator has its own package.
"""
