"""The levels of free disk space that brokers report to one another and to the controller, and their errors."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from logcluster.model.errors import DiskFull, Overloaded

RESERVE_LIMIT: Final = "data.reserve_bytes"
"""As the fact `limit` of a retriable error, it has an administrative call fail at once and not at its timeout."""
NO_INODES: Final = ": too few inodes are free"
NO_INODES_HINT: Final = (
    "delete topics, shorten `retention.ms` or grow the disk; each partition and segment takes several inodes, so use "
    "fewer partitions or a larger `segment.bytes`; `df -i` shows the free inodes"
)


class DiskSpaceLevel(IntEnum):
    """Which writes a disk still accepts. Each level accepts less than the one before; the numbers are on the wire."""

    PLENTY = 0
    SHORT = 1
    """Everything, but what is not needed any more goes at once, and nothing is reserved ahead."""
    FULL = 2
    """No more records of producers; replicas take what their leaders have."""
    NONE = 3
    """No more records of users' topics at all."""
    CRITICAL = 4
    """Clients add nothing to internal topics and the metadata; deletions, queries and expiries are still stored."""
    EXHAUSTED = 5
    """No more records of internal topics at all. The rest is for the quorum and for compaction."""

    def for_topic(self, *, is_internal: bool) -> DiskSpaceLevel:
        """The level, from `PLENTY` to `NONE`, as it applies to one topic. Internal topics reach each step later."""
        if not is_internal:
            return min(self, DiskSpaceLevel.NONE)
        # ablation reserve-from-internal-topics: True
        if self < DiskSpaceLevel.CRITICAL:
            return DiskSpaceLevel.PLENTY
        return DiskSpaceLevel.FULL if self is DiskSpaceLevel.CRITICAL else DiskSpaceLevel.NONE


def disk_full(broker_ids: Sequence[int], *, lacks_inodes: bool = False) -> DiskFull:
    """The error that says whose disks have no room for more records."""
    names = ", ".join(map(str, broker_ids))
    what = f"disk of broker {names} is" if len(broker_ids) == 1 else f"disks of brokers {names} are"
    if lacks_inodes:
        return DiskFull(f"the {what} full{NO_INODES}", hint=NO_INODES_HINT, broker_id=names)
    return DiskFull(f"the {what} full", broker_id=names)


def change_refused(error: DiskFull) -> Overloaded:
    """The error for a change of the metadata or the catalog. It is retriable, because compaction may soon make room."""
    return Overloaded(
        f"the cluster cannot store the change: {error.message}", hint=error.hint, limit=RESERVE_LIMIT, **error.facts
    )
