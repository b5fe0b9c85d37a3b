"""Turns the batches that Kafka serves into those that a standby stores. Pure.

Only transaction markers change. Ours also say where their transaction starts, and below which offset all transactions
have ended (see `record.control`), which takes the open transactions at that point of the log.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterator
from typing import Final

from logcluster.apps.standby.source import SourcePartition, Wanted
from logcluster.model.errors import CorruptMessage, StandbyRefused
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.compression import Buffer
from logcluster.record.control import build_control_batch, read_marker
from logcluster.record.header import LENGTH_PREFIX_SIZE_BYTES, MAGIC, BatchHeader, check_crc, read_header, stamp
from logcluster.record.restored import padding_batch

_STABLE_OFFSETS_MAX: Final = 64
_PREFIX: Final = struct.Struct(">qi4xb")
"""The offset, length and format version, which every format has in the same place."""


class BatchConverter:
    """Converts the batches of one partition in order.

    After a `seek` it first reads again from a stable offset, without output, to find the open transactions.

    Attributes:
        offset: where the output continues.
        fetch_offset: where the input continues.
    """

    def __init__(self, partition: SourcePartition) -> None:
        self.offset = self.fetch_offset = 0
        self._partition = partition
        self._first_offsets: dict[int, int] = {}
        """Of the open transactions, by producer ID, oldest first."""
        self._stable_offsets: deque[tuple[int, int]] = deque(maxlen=_STABLE_OFFSETS_MAX)
        """Recent values of `offset`, each with the start of the oldest transaction that was open there."""

    def seek(self, wanted: Wanted) -> Wanted:
        """Continue the output at the wanted offset, and return what to fetch for that."""
        if wanted.offset != self.offset:
            known = (stable_offset for offset, stable_offset in self._stable_offsets if offset <= wanted.offset)
            self.offset = wanted.offset
            self.fetch_offset = min(wanted.offset, max([wanted.stable_offset, *known]))
            self._first_offsets.clear()
        return wanted if self.fetch_offset == self.offset else Wanted(wanted.partition, self.fetch_offset)

    def skip_to(self, offset: int) -> None:
        """Note that the log has nothing between `fetch_offset` and this offset."""
        self.fetch_offset = max(self.fetch_offset, min(offset, self.offset))

    def convert(self, data: bytes) -> bytes:
        """Convert the records of a response. A batch that cannot be copied raises only once it is the first.

        Raises:
            CorruptMessage: a batch is damaged.
            StandbyRefused: a batch has an old format, or is too large.
        """
        is_rereading = self.fetch_offset < self.offset
        parts: list[Buffer] = []
        for header, batch in self._batches(data):
            if is_rereading and header.next_offset > self.offset:
                # The next fetch can name the leader epoch before `offset`, so that Kafka reports a truncation.
                self.fetch_offset = self.offset
                break
            parts.append(self._transactional(header, batch) if header.is_transactional else batch)
            self.fetch_offset = header.next_offset
        if is_rereading or not parts:
            return b""
        self.offset = self.fetch_offset
        self._stable_offsets.append((self.offset, self._stable_offset(self.offset)))
        return b"".join(parts)

    def _stable_offset(self, end_offset: int) -> int:
        return next(iter(self._first_offsets.values()), end_offset)

    def _batches(self, data: bytes) -> Iterator[tuple[BatchHeader, memoryview]]:
        position = 0
        while len(data) - position >= _PREFIX.size:
            try:
                header = self._verified_header(data, position)
            except CorruptMessage, StandbyRefused:
                if position:
                    return
                raise
            if header is None:
                return
            yield header, memoryview(data)[position : position + header.size_bytes]
            position += header.size_bytes

    def _verified_header(self, data: bytes, position: int) -> BatchHeader | None:
        """None for the incomplete batch with which Kafka may end a response."""
        offset, length, magic = _PREFIX.unpack_from(data, position)
        size_bytes, place = length + LENGTH_PREFIX_SIZE_BYTES, f"offset {offset} of {self._partition}"
        if size_bytes > len(data) - position:
            return None
        hint = f"delete these records in Kafka with kafka-delete-records.sh, or add `--exclude {self._partition.topic}`"
        if magic < MAGIC:
            raise StandbyRefused(
                f"{place} has Kafka's message format v{magic}; only v2 (Kafka 0.11 and later) can be copied", hint=hint
            )
        if size_bytes > BATCH_SIZE_BYTES_MAX:
            raise StandbyRefused(
                f"the batch at {place} has {size_bytes} bytes; the limit is {BATCH_SIZE_BYTES_MAX}", hint=hint
            )
        header = read_header(data, position)
        if not check_crc(data, position, header):
            raise CorruptMessage(f"the batch at {place} has an invalid checksum", hint=hint)
        return header

    def _transactional(self, header: BatchHeader, batch: memoryview) -> Buffer:
        first_offsets = self._first_offsets
        if not header.is_control:
            first_offsets.setdefault(header.producer_id, header.base_offset)
            return batch
        first_offset = first_offsets.pop(header.producer_id, -1)
        # Kafka's log cleaner empties a marker when the records of its transaction are gone.
        marker = read_marker(bytes(batch), header) if header.record_count else None
        if marker is None:
            padding = padding_batch(header.next_offset)
            return stamp(padding, base_offset=header.last_offset, leader_epoch=header.leader_epoch)
        if marker.stable_offset >= 0:  # written by a logcluster broker
            for producer_id in [key for key, first in first_offsets.items() if first < marker.stable_offset]:
                del first_offsets[producer_id]
            return batch
        return build_control_batch(
            marker.control_type,
            producer_id=marker.producer_id,
            producer_epoch=marker.producer_epoch,
            coordinator_epoch=marker.coordinator_epoch,
            timestamp_ms=marker.timestamp_ms,
            base_offset=header.base_offset,
            leader_epoch=header.leader_epoch,
            first_offset=first_offset,
            stable_offset=self._stable_offset(header.next_offset),
            # Without a number, a marker ends only transactions of lower epochs. Before KIP-890, Kafka keeps the epoch.
            number=header.base_offset,
        )
