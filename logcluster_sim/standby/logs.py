"""Every batch that a cluster has committed to its user topics, even if the cluster has deleted it since."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.record.batch import BatchHeader, decode_records
from logcluster.record.control import ControlType, read_marker
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN

_UNCOMPARED: Final = {"leader_epoch": 0, "crc": 0, "producer_id": 0}


class Batch(NamedTuple):
    """A stored batch."""

    header: BatchHeader
    data: bytes

    @property
    def is_restored(self) -> bool:
        """Whether it has a producer ID that no cluster allocates."""
        return self.header.producer_id >= RESTORED_PRODUCER_ID_MIN

    @property
    def has_data(self) -> bool:
        """Whether it has records for applications."""
        return self.header.record_count > 0 and not self.header.is_control

    def records(self) -> list[tuple[int, bytes | None, bytes | None]]:
        """Return the offset, key and value of each record for applications."""
        return [(one.offset, one.key, one.value) for one in decode_records(self.data)] if self.has_data else []

    def is_copy_of(self, other: Batch) -> bool:
        """Whether the batches differ only in their leader epochs and in the range of their producer IDs."""
        return (
            self.header._replace(**_UNCOMPARED) == other.header._replace(**_UNCOMPARED)
            and (self.header.producer_id - other.header.producer_id) % RESTORED_PRODUCER_ID_MIN == 0
            and self.data[HEADER_SIZE_BYTES:] == other.data[HEADER_SIZE_BYTES:]
        )


@dataclass(slots=True, eq=False)
class CommittedLog:
    """The batches of one partition, by base offset in ascending order."""

    topic: str
    partition: int
    batches: dict[int, Batch] = field(default_factory=dict)
    end_offset: int = 0

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"

    def add(self, batch: Batch) -> None:
        """Append a batch."""
        self.batches[batch.header.base_offset] = batch
        self.end_offset = batch.header.next_offset

    def between(self, start_offset: int, end_offset: int) -> Iterator[Batch]:
        """The batches that start in a range of offsets."""
        return (self.batches[offset] for offset in range(start_offset, end_offset) if offset in self.batches)

    def outcomes(self) -> tuple[list[Batch], list[Batch]]:
        """Return the batches that `read_committed` consumers get, and those of transactions that are still open."""
        visible: list[Batch] = []
        undecided: dict[int, list[Batch]] = {}
        for batch in self.batches.values():
            header = batch.header
            if (marker := read_marker(batch.data, header)) is not None:
                ended = undecided.pop(header.producer_id, [])
                # Earlier batches belong to transactions whose commit markers were compacted away.
                is_commit = marker.control_type is ControlType.COMMIT
                visible += [one for one in ended if is_commit or one.header.base_offset < marker.first_offset]
                # The markers of older transactions may have been compacted or deleted.
                for producer_id, batches in list(undecided.items()):
                    if batches[0].header.base_offset < marker.stable_offset:
                        visible += undecided.pop(producer_id)
            elif batch.has_data:
                (undecided.setdefault(header.producer_id, []) if header.is_transactional else visible).append(batch)
        visible.sort(key=lambda batch: batch.header.base_offset)
        return visible, [batch for batches in undecided.values() for batch in batches]
