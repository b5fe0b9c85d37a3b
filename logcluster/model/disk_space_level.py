"""The levels of free disk space that brokers report to one another and to the controller."""

from __future__ import annotations

from enum import IntEnum


class DiskSpaceLevel(IntEnum):
    """Which writes a disk still accepts. Each level accepts less than the one before; the numbers are on the wire."""

    PLENTY = 0
    SHORT = 1
    """Everything, but what is not needed any more goes at once, and nothing is reserved ahead."""
    FULL = 2
    """No more records of producers; replicas take what their leaders have."""
    NONE = 3
    """No more records of users' topics at all."""
