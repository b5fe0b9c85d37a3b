"""The stored form of scheduled records: validated on arrival, and packed into a batch on delivery."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from logcluster.core.coordinators.schedules.authorship import without_author
from logcluster.core.coordinators.schedules.conventions import OCCURRENCE_HEADER, SCHEDULE_HEADER, check_record_size
from logcluster.core.coordinators.schedules.coordinator import FLIGHT_SIZE_BYTES_MAX, RECORD_OVERHEAD_BYTES, BatchLimits
from logcluster.core.coordinators.schedules.records import Flight
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.errors import InvalidRecord, InvalidTimestamp, MessageTooLarge
from logcluster.model.hashing import PARTITIONERS
from logcluster.model.limits import HEADERS_PER_RECORD_MAX, KIB, SCHEDULED_SIZE_BYTES_MAX
from logcluster.record.builder import Headers, build_batch
from logcluster.record.compression import Compression, codec_for_topic
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.wire.gen.logcluster.v1 import record_pb2 as pb

_PLAIN_SIZE_BYTES_MAX = 4 * KIB
"""Batches up to here are not worth compressing."""
_LONGEST_TIME_MS = 10**13 - 1


def encode_contents(records: Iterable[pb.Record], config: TopicConfig) -> list[bytes]:
    """Return the stored form of each record. Fields that are not stored are cleared in the given messages.

    Raises:
        InvalidTimestamp: a record has a timestamp.
        InvalidRecord: a record has too many headers, or lacks the key that its topic requires.
        MessageTooLarge: a record exceeds the limit of its topic or of the coordinator.
    """
    size_bytes_max = min(SCHEDULED_SIZE_BYTES_MAX, config.max_message_bytes - HEADER_SIZE_BYTES)
    needs_key = config.is_compacted
    contents = []
    for record in records:
        if record.HasField("timestamp_ms"):
            raise InvalidTimestamp(
                "`timestamp_ms` cannot be set on a scheduled record",
                hint="omit the timestamp; the record is stamped when it is delivered",
            )
        if needs_key and not record.HasField("key"):
            raise InvalidRecord("a record for a compacted topic must have a key")
        record.offset = 0
        record.DiscardUnknownFields()
        content = record.SerializeToString()
        if len(content) + RECORD_OVERHEAD_BYTES > size_bytes_max:
            raise MessageTooLarge(
                f"the record has {len(content)} bytes, but a scheduled record in this topic must not exceed "
                f"{max(0, size_bytes_max - RECORD_OVERHEAD_BYTES)} bytes",
                size_bytes=len(content),
                size_bytes_max=size_bytes_max,
            )
        if len(content) > HEADERS_PER_RECORD_MAX and len(record.headers) > HEADERS_PER_RECORD_MAX:
            build_batch([(0, None, None, _headers(record))])  # raises the same error as for an ordinary record
        contents.append(content)
    return contents


def encode_recurring_content(record: pb.Record, name: str, config: TopicConfig) -> bytes:
    """As `encode_contents`, for the record of a recurring schedule, which must also fit with its added headers."""
    check_record_size(record.ByteSize())
    for header in record.headers:
        if header.key in (SCHEDULE_HEADER, OCCURRENCE_HEADER):
            raise InvalidRecord(f"the header {header.key!r} is set by the schedule", hint="use another header name")
    occurrence = pb.Record.FromString(occurrence_content(record.SerializeToString(), name, _LONGEST_TIME_MS))
    return encode_contents([occurrence, record], config)[1]


def occurrence_content(content: bytes, name: str, time_ms: int) -> bytes:
    """The record for one occurrence. Concatenating protobuf messages appends their repeated fields."""
    added = pb.Record()
    added.headers.add(key=SCHEDULE_HEADER, value=name.encode())
    added.headers.add(key=OCCURRENCE_HEADER, value=b"%d" % time_ms)
    return content + added.SerializeToString()


def partition_for(content: bytes, name: str, partition_count: int, config: TopicConfig) -> int:
    """The partition that a producer would choose for the record's key, or else for the schedule's name as the key."""
    key = _key(pb.Record.FromString(content))
    return PARTITIONERS[config.partitioner](name.encode() if key is None else key) % partition_count


def room_of(config: TopicConfig) -> BatchLimits:
    """What a partition of a topic with these settings takes."""
    size_bytes_max = config.max_message_bytes - HEADER_SIZE_BYTES
    return BatchLimits(
        size_bytes_max=min(size_bytes_max, FLIGHT_SIZE_BYTES_MAX),
        fits=partial(_fits, size_bytes_max=size_bytes_max, needs_key=config.is_compacted),
    )


def _fits(content: bytes, *, size_bytes_max: int, needs_key: bool) -> bool:
    content_bytes_max = size_bytes_max - RECORD_OVERHEAD_BYTES
    if len(content) > content_bytes_max and len(without_author(content)) > content_bytes_max:
        return False
    return not needs_key or pb.Record.FromString(content).HasField("key")


def pack(flight: Flight, contents: Iterable[bytes], timestamp_ms: int, config: TopicConfig) -> bytes:
    """The batch that a flight is."""
    records = []
    size_bytes = 0
    for content in contents:
        record = pb.Record.FromString(content)
        size_bytes += len(content)
        records.append((timestamp_ms, _key(record), _value(record), _headers(record)))
    codec = codec_for_topic(config.compression_type)
    return build_batch(
        records,
        compression=Compression.NONE if size_bytes <= _PLAIN_SIZE_BYTES_MAX else codec,
        topic_bytes_max=config.max_message_bytes,
        producer_id=flight.producer_id,
        producer_epoch=0,
        base_sequence=flight.base_sequence,
    )


def _key(record: pb.Record) -> bytes | None:
    return record.key if record.HasField("key") else None


def _value(record: pb.Record) -> bytes | None:
    return record.value if record.HasField("value") else None


def _headers(record: pb.Record) -> Headers:
    return [(header.key, header.value if header.HasField("value") else None) for header in record.headers]
