"""The committed state of a partition's records in the object store, as the cluster metadata has it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteLog:
    """Which offsets of a partition are in the object store, and the manifest that lists their objects.

    Attributes:
        start_offset: no record below it may be read, from the store or from a replica. It never decreases, and may
            exceed `end_offset`.
        revision: increases with every new manifest. The remaining fields change only together with it.
        end_offset: the offset after the last uploaded batch.
        last_leader_epoch: the leader epoch of that batch.
        size_bytes: the size of the batches in all listed objects.
        manifest: the manifest's name within the partition's folder; empty if no object is listed.
        max_timestamp_ms: the largest timestamp in all listed objects; None if it is not known.
    """

    start_offset: int = 0
    revision: int = 0
    end_offset: int = 0
    last_leader_epoch: int = -1
    size_bytes: int = 0
    segment_count: int = 0
    manifest: str = ""
    max_timestamp_ms: int | None = None

    @property
    def has_records(self) -> bool:
        """Whether the store holds records that may be read."""
        return self.start_offset < self.end_offset

    @property
    def covered_offset(self) -> int:
        """Every record below it is either in the store or deleted, so no replica has to keep it."""
        return max(self.start_offset, self.end_offset)

    def is_before(self, timestamp_ms: int) -> bool:
        """Whether every uploaded record is known to be older than a time."""
        return self.max_timestamp_ms is not None and self.max_timestamp_ms < timestamp_ms

    def merge(self, other: RemoteLog) -> RemoteLog:
        """Combine the later revision with the higher start offset. Of equal revisions, this one wins."""
        newer = other if other.revision > self.revision else self
        # ablation tiering-start-merged: max(newer.start_offset, other.start_offset)
        start_offset = max(self.start_offset, other.start_offset)
        return newer if newer.start_offset == start_offset else replace(newer, start_offset=start_offset)


NO_REMOTE_LOG: Final = RemoteLog()
"""The state of a partition that was never tiered."""
