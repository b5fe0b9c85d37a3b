"""Estimates of the memory that the parts of a group take, for `pools.groups_bytes_max`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.core.coordinators.groups.classic_requests import JoinGroup
from logcluster.core.coordinators.groups.records import (
    ClassicMemberValue,
    CurrentValue,
    EventValue,
    MemberValue,
    OffsetValue,
    PendingOffsetValue,
    TargetValue,
)

GROUP_BYTES: Final = 3_000
RECORD_BYTES: Final = 350
ITEM_BYTES: Final = 100
METADATA_BYTES_MIN: Final = 1_024
"""Metadata and assignments count as at least this, so an ordinary rebalance never makes a classic member larger."""


def size_of(value: object) -> int:
    """Return the size of a record's value, or 0 for None."""
    match value:
        case OffsetValue():
            size = _size_of_text(value.metadata)
        case PendingOffsetValue():
            size = size_of(value.offset)
        case CurrentValue():
            size = RECORD_BYTES + ITEM_BYTES * (len(value.assigned) + len(value.revoking) + len(value.topic_names))
        case TargetValue():
            size = RECORD_BYTES + ITEM_BYTES * (len(value.partitions) + len(value.topic_names))
        case EventValue():
            size = len(value.reason) + len(value.member_id) + _size_of_text(value.process)
            size += ITEM_BYTES // 3 * len(value.partition_counts)
        case MemberValue():
            size = size_of_names(
                (*value.topics, value.topic_regex or "", value.client_id, value.rack_id, value.process)
            )
        case ClassicMemberValue():
            size = size_of_metadata(value) + max(METADATA_BYTES_MIN, len(value.assignment))
        case _:
            return 0
    return RECORD_BYTES + size


def size_of_names(names: Iterable[str]) -> int:
    return sum(ITEM_BYTES + _size_of_text(name) for name in names)


def size_of_metadata(member: ClassicMemberValue | JoinGroup) -> int:
    size = 2 * _size_of_text(member.client_id)  # the member ID repeats it
    for name, metadata in member.protocols:
        size += ITEM_BYTES + len(name) + len(metadata)
    return max(METADATA_BYTES_MIN, size)


def _size_of_text(text: str) -> int:
    """One wide character makes Python store all of them with up to four bytes."""
    return len(text) if text.isascii() else 4 * len(text)
