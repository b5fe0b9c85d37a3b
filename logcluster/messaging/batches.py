"""Divides the records of a call among partitions and batches.

Invariant: which records form a batch depends only on the records and the `Layout`, so every broker gets the same
result. Sizes are therefore upper bounds, which do not depend on timestamps or compression.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from logcluster.broker.requests.typed_records import HEADER_COST, RECORD_COST
from logcluster.client.sending.partitioner import key_hash_of
from logcluster.core.messaging.producer_tokens import Layout
from logcluster.model.errors import (
    InvalidRecord,
    InvalidRequest,
    InvalidTimestamp,
    LogClusterError,
    MessageTooLarge,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import (
    BATCH_SIZE_BYTES_MAX,
    HEADERS_PER_RECORD_MAX,
    KIB,
    MIB,
    SCHEDULE_AHEAD_MS_MAX,
    SCHEDULED_SIZE_BYTES_MAX,
    SCHEDULES_PER_REQUEST_MAX,
)
from logcluster.model.steps import STEP_COST_MAX, Steps
from logcluster.record.builder import BatchBuilder, Headers
from logcluster.record.compression import Compression
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import OutgoingRecord

RECORDS_MAX: Final = 10_000
BATCH_SIZE_BYTES: Final = MIB
"""The limit for a batch of several records."""
HASHED_KEY_SIZE_BYTES_MAX: Final = 64 * KIB
"""A key is hashed within one turn of the event loop."""
_RECORD_OVERHEAD_BYTES: Final = 48
_HEADER_OVERHEAD_BYTES: Final = 12


@dataclass(slots=True, eq=False)
class Batch:
    """Records that are stored together, and their outcome. Delayed records have no `builder`."""

    partition: int
    builder: BatchBuilder | None
    room_bytes: int
    indexes: list[int] = field(default_factory=list)
    """The positions of the records in the call."""
    base_offset: int = -1
    is_stored: bool = False
    error: LogClusterError | None = None
    """Of the latest attempt."""
    is_in_doubt: bool = False
    """Whether an attempt had an unknown outcome."""


@dataclass(slots=True)
class Packing:
    """The first `count` records of a call, as the batches of each partition in their order."""

    count: int = 0
    batches: dict[int, list[Batch]] = field(default_factory=dict)
    delayed: dict[int, list[Batch]] = field(default_factory=dict)
    invalid: dict[int, LogClusterError] = field(default_factory=dict)
    """The records that no attempt can store, by their position."""


def check_count(count: int) -> None:
    if count > RECORDS_MAX:
        raise InvalidRequest(f"a call can have at most {RECORDS_MAX:,} records, not {count:,}")


def pack(
    records: Sequence[OutgoingRecord], layout: Layout, *, codec: Compression, now_ms: int, batches_max: int
) -> Steps[Packing]:
    """Pack records until `layout.call_bytes_max` is reached, or a partition would need more than `batches_max`."""
    packer = _Packer(layout, codec, now_ms, batches_max)
    packing = packer.packing
    for index, record in enumerate(records):
        try:
            if not packer.add(index, record):
                break
        except LogClusterError as error:
            packing.invalid[index] = error.with_traceback(None)
        packing.count += 1
        if packer.size_bytes >= layout.call_bytes_max:
            break
        if packer.cost >= STEP_COST_MAX:
            yield packer.cost
            packer.cost = 0
    return packing


class _Packer:
    def __init__(self, layout: Layout, codec: Compression, now_ms: int, batches_max: int) -> None:
        self.packing = Packing()
        self.size_bytes = self.cost = 0
        self._layout, self._codec, self._now_ms, self._batches_max = layout, codec, now_ms, batches_max
        self._hash = key_hash_of(layout.partitioner)
        self._record_bytes_max = layout.batch_bytes_max - HEADER_SIZE_BYTES
        self._batch_bytes = min(layout.batch_bytes_max, BATCH_SIZE_BYTES) - HEADER_SIZE_BYTES
        self._keyless_turn = self._keyless_bytes = 0

    def add(self, index: int, record: OutgoingRecord) -> bool:
        """Return False if the record belongs in the next call. Raises the error of an invalid record."""
        has = record.HasField
        key: bytes | None
        value: bytes | None
        key, value = record.key, record.value
        size_bytes = _RECORD_OVERHEAD_BYTES + len(key) + len(value)
        self.cost += RECORD_COST + len(key) // 8 + size_bytes // KIB
        if not key and not has("key"):
            key = None
        if not value and not has("value"):
            value = None
        headers: Headers = ()
        if record.headers:
            headers = _headers_of(record)
            size_bytes += sum(_HEADER_OVERHEAD_BYTES + len(name.encode()) + len(data or b"") for name, data in headers)
            self.cost += HEADER_COST * len(headers)
        if size_bytes > self._record_bytes_max:
            raise _too_large(size_bytes + HEADER_SIZE_BYTES, self._layout.batch_bytes_max, "`max.message.bytes`")
        partition = self._partition_of(key, record.partition if has("partition") else None, size_bytes)
        self.size_bytes += size_bytes
        if record.deliver_at_ms:
            batch = self._delayed_batch(record, partition, size_bytes)
        else:
            timestamp_ms = record.timestamp_ms if has("timestamp_ms") else self._now_ms
            if timestamp_ms < 0:
                raise InvalidTimestamp("the timestamp is negative")
            batches = self.packing.batches.setdefault(partition, [])
            if not batches or batches[-1].room_bytes < size_bytes:
                if len(batches) == self._batches_max:
                    return False
                builder = BatchBuilder(compression=self._codec, size_bytes_max=BATCH_SIZE_BYTES_MAX)
                batches.append(Batch(partition, builder, self._batch_bytes))
            batch = batches[-1]
            assert batch.builder is not None
            batch.builder.append(timestamp_ms, key, value, headers)
        batch.room_bytes -= size_bytes
        batch.indexes.append(index)
        return True

    def _partition_of(self, key: bytes | None, requested: int | None, size_bytes: int) -> int:
        layout = self._layout
        if key is None and layout.requires_key:
            raise InvalidRecord("a record for a compacted topic must have a key", requires_key=True)
        if requested is not None:
            if not 0 <= requested < layout.partition_count:
                raise UnknownTopicOrPartition(f"the topic has only the partitions 0 to {layout.partition_count - 1}")
            return requested
        if key is not None:
            if len(key) > HASHED_KEY_SIZE_BYTES_MAX:
                raise InvalidRecord(f"a key of more than {HASHED_KEY_SIZE_BYTES_MAX:,} bytes needs a partition")
            return self._hash(key) % layout.partition_count
        if self._keyless_bytes and self._keyless_bytes + size_bytes > self._batch_bytes:
            self._keyless_turn, self._keyless_bytes = (self._keyless_turn + 1) % len(layout.keyless_partitions), 0
        self._keyless_bytes += size_bytes
        return layout.keyless_partitions[self._keyless_turn]

    def _delayed_batch(self, record: OutgoingRecord, partition: int, size_bytes: int) -> Batch:
        """The coordinator would refuse the whole batch for one invalid record, so its checks are made here first."""
        if record.HasField("timestamp_ms"):
            raise InvalidTimestamp("a delayed record cannot have a timestamp", hint="it gets the time of its delivery")
        if not 0 < record.deliver_at_ms <= self._now_ms + SCHEDULE_AHEAD_MS_MAX:
            raise InvalidRequest("the delivery time must be after 1970, and at most one year ahead")
        if size_bytes > SCHEDULED_SIZE_BYTES_MAX:
            raise _too_large(size_bytes, SCHEDULED_SIZE_BYTES_MAX, "the limit for delayed records")
        batches = self.packing.delayed.setdefault(partition, [])
        if not batches or batches[-1].room_bytes < size_bytes or len(batches[-1].indexes) == SCHEDULES_PER_REQUEST_MAX:
            batches.append(Batch(partition, None, SCHEDULED_SIZE_BYTES_MAX))
        return batches[-1]


def _headers_of(record: OutgoingRecord) -> Headers:
    if len(record.headers) > HEADERS_PER_RECORD_MAX:
        raise InvalidRecord(f"a record can have at most {HEADERS_PER_RECORD_MAX:,} headers")
    return [(header.key, header.value if header.HasField("value") else None) for header in record.headers]


def _too_large(size_bytes: int, size_bytes_max: int, limit: str) -> MessageTooLarge:
    return MessageTooLarge(
        f"the record needs {size_bytes:,} bytes, but {limit} is {size_bytes_max:,}",
        size_bytes=size_bytes,
        size_bytes_max=size_bytes_max,
    )
