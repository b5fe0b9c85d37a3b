"""Divides the records of a call among partitions and batches.

Invariant: which records form a batch depends only on the records and the `Layout`, so every broker gets the same
result. Sizes are therefore upper bounds, which do not depend on timestamps or compression.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.broker.requests.typed_records import HEADER_COST, RECORD_COST
from logcluster.client.sending.partitioner import key_hash_of
from logcluster.model.errors import (
    InvalidRecord,
    InvalidRequest,
    InvalidTimestamp,
    LogClusterError,
    MessageTooLarge,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import (
    HEADERS_PER_RECORD_MAX,
    KIB,
    MIB,
    SCHEDULE_AHEAD_MS_MAX,
    SCHEDULED_SIZE_BYTES_MAX,
    SCHEDULES_PER_REQUEST_MAX,
)
from logcluster.model.steps import STEP_COST_MAX, Steps
from logcluster.protocols.grpc.messaging.core.producer_tokens import Layout
from logcluster.record.builder import Headers, Record
from logcluster.record.compression import Buffer
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import OutgoingRecord

RECORDS_MAX: Final = 10_000
BATCH_SIZE_BYTES: Final = MIB
"""The limit for a batch of several records."""
HASHED_KEY_SIZE_BYTES_MAX: Final = 64 * KIB
"""A key is hashed within one turn of the event loop."""
_RECORD_OVERHEAD_BYTES: Final = 48
_HEADER_OVERHEAD_BYTES: Final = 12


class Encoded(NamedTuple):
    """Records that a client has encoded."""

    data: Buffer
    record_count: int
    base_timestamp_ms: int
    max_timestamp_ms: int


@dataclass(slots=True, eq=False)
class Batch:
    """Records that are stored together, and their outcome."""

    partition: int
    room_bytes: int = 0
    indexes: list[int] = field(default_factory=list)
    """The positions of the records in the call."""
    records: list[Record] = field(default_factory=list)
    """Empty once they are `encoded`, and for delayed records."""
    given: Encoded | None = None
    """Replaces `indexes` and `records`."""
    encoded: Sequence[Buffer] = ()
    base_offset: int = -1
    is_stored: bool = False
    error: LogClusterError | None = None
    """Of the latest attempt."""
    is_in_doubt: bool = False
    """Whether an attempt had an unknown outcome."""

    @property
    def record_count(self) -> int:
        return len(self.indexes) if self.given is None else self.given.record_count

    @property
    def is_unstored(self) -> bool:
        """Whether it is certain that this call has not stored the records."""
        return self.error is not None and self.error.definite and not self.is_in_doubt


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


def pack(records: Sequence[OutgoingRecord], layout: Layout, *, now_ms: int, batches_max: int) -> Steps[Packing]:
    """Pack records until `layout.call_bytes_max` is reached, or a partition would need more than `batches_max`."""
    packer, remaining = _Packer(layout, now_ms, batches_max), enumerate(records)
    packing = packer.packing
    packing.count = len(records)
    while packer.step(remaining):
        yield STEP_COST_MAX
    return packing


class _Packer:
    def __init__(self, layout: Layout, now_ms: int, batches_max: int) -> None:
        self.packing = Packing()
        self._layout, self._now_ms, self._batches_max = layout, now_ms, batches_max
        self._room_bytes = max(1, layout.call_bytes_max)
        self._batch_bytes = min(layout.batch_bytes_max, BATCH_SIZE_BYTES) - HEADER_SIZE_BYTES
        self._open: dict[int, Batch] = {}
        self._keyless_turn = self._keyless_bytes = 0

    def step(self, records: Iterator[tuple[int, OutgoingRecord]]) -> bool:
        """Pack some records, and return whether to continue. The common case is inline, because calls are costly."""
        layout, open_batches, now_ms, cost = self._layout, self._open, self._now_ms, 0
        key_hash, partition_count = key_hash_of(layout.partitioner), layout.partition_count
        record_bytes_max = layout.batch_bytes_max - HEADER_SIZE_BYTES
        has = OutgoingRecord.HasField
        no_headers: Headers = []
        for index, record in records:
            if self._room_bytes <= 0:
                return self._end_before(index)
            key, value, headers = record.key, record.value, no_headers
            key_bytes = len(key)
            size_bytes = _RECORD_OVERHEAD_BYTES + key_bytes + len(value)
            try:
                if record.headers:
                    headers, header_bytes = _headers_of(record)
                    size_bytes += header_bytes
                    cost += HEADER_COST * len(headers)
                if size_bytes > record_bytes_max:
                    raise too_large(size_bytes + HEADER_SIZE_BYTES, layout.batch_bytes_max, "`max.message.bytes`")
                has_key = key_bytes > 0 or has(record, "key")
                if has_key and key_bytes <= HASHED_KEY_SIZE_BYTES_MAX and not has(record, "partition"):
                    partition = key_hash(key) % partition_count
                else:
                    partition = self._unhashed_partition(record, has_key, size_bytes)
                self._room_bytes -= size_bytes
                batch: Batch | None
                if record.deliver_at_ms:
                    batch = self._delayed_batch(record, partition, size_bytes)
                else:
                    timestamp_ms = _timestamp_of(record) if has(record, "timestamp_ms") else now_ms
                    batch = open_batches.get(partition)
                    if (batch is None or batch.room_bytes < size_bytes) and not (batch := self._next_batch(partition)):
                        return self._end_before(index)
                    stored_value = value if value or has(record, "value") else None
                    batch.records.append((timestamp_ms, key if has_key else None, stored_value, headers))
                batch.room_bytes -= size_bytes
                batch.indexes.append(index)
            except LogClusterError as error:
                self.packing.invalid[index] = error.with_traceback(None)
            cost += RECORD_COST + key_bytes // 8
            if cost >= STEP_COST_MAX:
                return True
        return False

    def _end_before(self, index: int) -> bool:
        self.packing.count = index
        return False

    def _next_batch(self, partition: int) -> Batch | None:
        batches = self.packing.batches.setdefault(partition, [])
        if len(batches) == self._batches_max:
            return None
        batch = self._open[partition] = Batch(partition, self._batch_bytes)
        batches.append(batch)
        return batch

    def _unhashed_partition(self, record: OutgoingRecord, has_key: bool, size_bytes: int) -> int:
        layout = self._layout
        if layout.requires_key and not has_key:
            raise InvalidRecord("a record for a compacted topic must have a key", requires_key=True)
        if record.HasField("partition"):
            if not 0 <= record.partition < layout.partition_count:
                raise UnknownTopicOrPartition(f"the topic has only the partitions 0 to {layout.partition_count - 1}")
            return record.partition
        if has_key:
            raise InvalidRecord(f"a key of more than {HASHED_KEY_SIZE_BYTES_MAX:,} bytes needs a partition")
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
            raise too_large(size_bytes, SCHEDULED_SIZE_BYTES_MAX, "the limit for delayed records")
        batches = self.packing.delayed.setdefault(partition, [])
        if not batches or batches[-1].room_bytes < size_bytes or len(batches[-1].indexes) == SCHEDULES_PER_REQUEST_MAX:
            batches.append(Batch(partition, SCHEDULED_SIZE_BYTES_MAX))
        return batches[-1]


def _timestamp_of(record: OutgoingRecord) -> int:
    if record.timestamp_ms < 0:
        raise InvalidTimestamp("the timestamp is negative")
    return record.timestamp_ms


def _headers_of(record: OutgoingRecord) -> tuple[Headers, int]:
    if len(record.headers) > HEADERS_PER_RECORD_MAX:
        raise InvalidRecord(f"a record can have at most {HEADERS_PER_RECORD_MAX:,} headers")
    headers = [(header.key, header.value if header.HasField("value") else None) for header in record.headers]
    return headers, sum(_HEADER_OVERHEAD_BYTES + len(name.encode()) + len(data or b"") for name, data in headers)


def too_large(size_bytes: int, size_bytes_max: int, limit: str) -> MessageTooLarge:
    return MessageTooLarge(
        f"the record needs {size_bytes:,} bytes, but {limit} is {size_bytes_max:,}",
        size_bytes=size_bytes,
        size_bytes_max=size_bytes_max,
    )
