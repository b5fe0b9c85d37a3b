"""The records that backups and standbys have yet to copy, which no automatic deletion may remove.

Every broker gets every hold, so that a new leader has it too. A broker that restarts has none until the next renewal;
the holders notice what they have missed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from logcluster.model.errors import InvalidRequest, Overloaded
from logcluster.model.ids import TopicIdPartition

HOLD_MS: Final = 60_000
HOLDS_MAX: Final = 100
HOLD_ID_SIZE_BYTES: Final = 16


class _Hold(NamedTuple):
    offsets: Mapping[TopicIdPartition, int] | None
    expires_ms: int


class DeletionHolds:
    """The holds on one broker. Times are monotonic."""

    def __init__(self) -> None:
        self._holds: dict[bytes, _Hold] = {}

    def put(self, hold_id: bytes, offsets: Mapping[TopicIdPartition, int] | None, now_ms: int) -> None:
        """Start, replace or end a hold.

        Args:
            offsets: the first offset to keep in each partition. None keeps everything, and empty ends the hold.

        Raises:
            InvalidRequest: the ID has the wrong size.
            Overloaded: there are too many holds.
        """
        if len(hold_id) != HOLD_ID_SIZE_BYTES:
            raise InvalidRequest(f"a hold ID must have {HOLD_ID_SIZE_BYTES} bytes, not {len(hold_id)}")
        self._holds = {key: hold for key, hold in self._holds.items() if key != hold_id and hold.expires_ms > now_ms}
        if offsets is None or offsets:
            if len(self._holds) >= HOLDS_MAX:
                raise Overloaded(f"the broker has reached its limit of {HOLDS_MAX} concurrent backups and standbys")
            self._holds[hold_id] = _Hold(offsets, now_ms + HOLD_MS)

    def __bool__(self) -> bool:
        return bool(self._holds)

    def limit(self, partition: TopicIdPartition, offset: int, now_ms: int) -> int:
        """Lower the offset below which records are to be deleted, so that every held record stays."""
        for offsets, expires_ms in self._holds.values():
            # ablation backup-holds-records: False
            if expires_ms > now_ms:
                offset = 0 if offsets is None else min(offset, offsets.get(partition, offset))
        return offset
