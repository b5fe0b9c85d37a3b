"""The internal topics that have Kafka's names, but store records in our own format.

Lag monitors read committed offsets from `__consumer_offsets`, so fetches convert those to Kafka's format. The other
records are left out, as if compaction had removed them. `__transaction_state` cannot be fetched.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from logcluster.api.kafka.codec.primitives import INT16, INT32, text
from logcluster.core.coordinators.groups.records import GroupRecord, OffsetRecord
from logcluster.model.errors import TopicAuthorizationFailed
from logcluster.model.internal_topics import BARRIER_KEY, GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster.model.steps import Steps
from logcluster.record.batch import decode_records
from logcluster.record.compression import Buffer, Compression, compress
from logcluster.record.header import iterate_headers, seal
from logcluster.record.values import encode_zigzag
from logcluster.wire.group_records import GroupRecordCodec

NAMED_AS_IN_KAFKA: Final = frozenset({GROUP_TOPIC, TRANSACTION_TOPIC})
RECORD_COST: Final = 40
"""In the unit of `LoopBudget`."""
_OFFSET_KEY, _GROUP_KEY = INT16.pack(1), INT16.pack(2)
_OFFSET_VALUE_VERSION: Final = 3
_OFFSET_VALUE: Final = Struct(">hqi")
"""The version, offset and leader epoch. The metadata and the commit time follow."""
_STRING_BYTES_MAX: Final = 2**15 - 1
_NULL: Final = b"\x01"
"""The length -1."""
_CODEC: Final = GroupRecordCodec()

TopicName = Callable[[bytes], str | None]


def in_kafka_format(topic: str, data: Buffer, topic_name: TopicName) -> Steps[bytes]:
    """Convert stored batches. If nothing remains of the last one, an empty batch lets consumers advance.

    Raises:
        TopicAuthorizationFailed: the topic has no conversion. Every client reports this error.
        CorruptMessage: a batch is damaged.
    """
    if topic != GROUP_TOPIC:
        raise TopicAuthorizationFailed(f"{topic} does not have Kafka's format")
    batches, end = [], b""
    for position, header in iterate_headers(data):
        records = []
        for stored in () if header.is_control else decode_records(data[position : position + header.size_bytes]):
            if (pair := _convert(stored.key, stored.value, topic_name)) is not None:
                records.append(_record(stored.offset - header.base_offset, *pair))
            yield RECORD_COST
        if records:
            payload = b"".join(records)
            if header.codec is not Compression.NONE:
                payload = compress(header.codec, payload)  # otherwise the response could be much larger than requested
            batches.append(seal(header._replace(record_count=len(records)), payload))
            end = b""
        else:
            # It spans one offset, because some clients continue after the first offset of an empty batch.
            last = header._replace(base_offset=header.last_offset, last_offset_delta=0, attributes=0, record_count=0)
            end = seal(last, b"")
        yield RECORD_COST
    return b"".join((*batches, end))


def _convert(key: bytes | None, data: bytes | None, topic_name: TopicName) -> tuple[bytes, bytes | None] | None:
    record = None if key is None or key.startswith(BARRIER_KEY) else _CODEC.decode(key, data)
    if isinstance(record, GroupRecord) and record.value is None:
        return _GROUP_KEY + _string(record.group), None
    # The offsets of a deleted topic would be taken for those of a new topic with its name.
    if not isinstance(record, OffsetRecord) or (topic := topic_name(record.partition.topic_id)) is None:
        return None
    key = _OFFSET_KEY + _string(record.group) + _string(topic) + INT32.pack(record.partition.partition)
    if (value := record.value) is None:
        return key, None
    leader_epoch = -1 if value.leader_epoch is None else value.leader_epoch
    metadata = value.metadata if len(value.metadata.encode()) <= _STRING_BYTES_MAX else ""
    start = _OFFSET_VALUE.pack(_OFFSET_VALUE_VERSION, value.offset, leader_epoch)
    return key, start + _string(metadata) + value.commit_time_ms.to_bytes(8, signed=True)


def _string(value: str) -> bytes:
    return text(value, is_flexible=False)


def _record(offset_delta: int, key: bytes, value: bytes | None) -> bytes:
    """A record without headers that has the timestamp of its batch."""
    body = b"\0\0" + encode_zigzag(offset_delta) + _sized(key) + _sized(value) + b"\0"
    return _sized(body)


def _sized(data: bytes | None) -> bytes:
    return _NULL if data is None else encode_zigzag(len(data)) + data
