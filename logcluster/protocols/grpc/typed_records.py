"""Reads typed records from requests and writes them to responses, in steps because there may be many."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from logcluster.broker.requests.typed_records import (
    HEADER_COST,
    NO_PRODUCER,
    RECORD_COST,
    NewRecord,
    ProducerSequence,
    SizeOfRecords,
    end_step,
)
from logcluster.model.errors import InvalidRecord, InvalidRequest
from logcluster.model.limits import HEADERS_PER_RECORD_MAX, KIB
from logcluster.model.steps import STEP_COST_MAX
from logcluster.record.steps import DecodedRecord
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, queues_pb2, record_pb2

Answer = pb.PartitionFetch | queues_pb2.AcquiredRecords
"""What has a list of records."""
PACKED_AT_ONCE_SIZE_BYTES_MAX: Final = 16 * KIB
PACKED_AT_ONCE_COUNT_MAX: Final = 1_000
_PRODUCER_EPOCH_MAX: Final = 2**15 - 1


def is_typed_format(fetch_format: int) -> bool:
    """Whether a `FetchFormat` selects typed records. Raises `InvalidRequest` if it is unknown."""
    if not pb.FETCH_FORMAT_UNSPECIFIED <= fetch_format <= pb.FETCH_FORMAT_RECORDS:
        raise InvalidRequest(f"unknown fetch format {fetch_format}", hint="use a value of FetchFormat")
    return fetch_format == pb.FETCH_FORMAT_RECORDS


class TypedRecords:
    """The records of one partition in a request to produce; see `NewRecords`."""

    __slots__ = ("_producer", "_records")

    def __init__(self, records: record_pb2.RecordList) -> None:
        self._records = records.records
        self._producer = records.producer if records.HasField("producer") else None

    def producer(self) -> ProducerSequence:
        """The idempotent producer of the records, or `NO_PRODUCER`."""
        given = self._producer
        if given is None:
            return NO_PRODUCER
        producer = ProducerSequence(given.producer_id, given.producer_epoch, given.base_sequence)
        if min(producer) < 0 or producer.producer_epoch > _PRODUCER_EPOCH_MAX:
            raise InvalidRecord(
                "producer_id and base_sequence must not be negative, "
                f"and producer_epoch must be between 0 and {_PRODUCER_EPOCH_MAX}"
            )
        return producer

    def measure(self) -> SizeOfRecords:
        """Look how large they are, by the first ones: protobuf would serialize all only to count, 60 MiB in 100 ms."""
        count = len(self._records)
        size_bytes = 0
        for index, record in enumerate(self._records, 1):
            value_size_bytes = len(record.value)
            is_small = value_size_bytes <= PACKED_AT_ONCE_SIZE_BYTES_MAX and index <= PACKED_AT_ONCE_COUNT_MAX
            size_bytes += record.ByteSize() if is_small else value_size_bytes
            if not is_small or size_bytes > PACKED_AT_ONCE_SIZE_BYTES_MAX:
                return SizeOfRecords(size_bytes * count // index, is_small=False)
        return SizeOfRecords(size_bytes, is_small=True)

    def __iter__(self) -> Iterator[NewRecord]:
        for record in self._records:
            header_count = len(record.headers)
            if header_count > HEADERS_PER_RECORD_MAX:
                raise InvalidRecord(
                    f"a record has too many headers ({header_count})", header_count_max=HEADERS_PER_RECORD_MAX
                )
            yield NewRecord(
                record.timestamp_ms if record.HasField("timestamp_ms") else None,
                record.key if record.HasField("key") else None,
                record.value if record.HasField("value") else None,
                [(header.key, header.value if header.HasField("value") else None) for header in record.headers],
            )


async def add_records(answer: Answer, records: Iterable[DecodedRecord], turns: LoopBudget) -> None:
    """Write records into an answer, a step per turn of the event loop. Cancellation: the answer is incomplete."""
    cost = 0
    for record in records:
        _add(answer, record)
        cost += RECORD_COST + HEADER_COST * len(record.headers) + len(record.value or b"") // KIB
        if cost >= STEP_COST_MAX:
            await end_step(turns, cost)
            cost = 0
    turns.spend(cost)


def typed_record(record: DecodedRecord) -> record_pb2.Record:
    """The record as a message."""
    typed = record_pb2.Record()
    _fill(typed, record)
    return typed


def _add(answer: Answer, record: DecodedRecord) -> None:
    _fill(answer.records.add(), record)


def _fill(typed: record_pb2.Record, record: DecodedRecord) -> None:
    typed.offset, typed.timestamp_ms = record.offset, record.timestamp
    if record.key is not None:
        typed.key = record.key
    if record.value is not None:
        typed.value = record.value
    for key, value in record.headers:
        typed_header = typed.headers.add(key=key)
        if value is not None:
            typed_header.value = value
