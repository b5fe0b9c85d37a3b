"""The internal topics that have Kafka's names, but store records in our own format.

Lag monitors read committed offsets from `__consumer_offsets`, so fetches convert those to Kafka's format. The other
records are left out, as if compaction had removed them. `__transaction_state` cannot be fetched.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from logcluster.core.coordinators.groups.records import GroupRecord, OffsetRecord
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import TopicAuthorizationFailed
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import BARRIER_KEY, GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster.model.steps import Steps
from logcluster.protocols.kafka.codec.primitives import INT16, INT32, text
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
_FILLER_KEY: Final = _GROUP_KEY + INT16.pack(0)
"""Of the group with an empty name, which cannot exist."""
_NAMES_REMEMBERED_MAX: Final = 10_000
_CODEC: Final = GroupRecordCodec()

TopicName = Callable[[TopicId, bool], str | None]


class OffsetTopicNames:
    """The topic names for offset keys. A stored deletion has only an ID, and may follow the deletion of its topic."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self._served: dict[TopicId, str] = {}

    def __call__(self, topic_id: TopicId, is_deletion: bool) -> str | None:
        """Return None for a record of a deleted topic that could be mistaken for one of a new topic with its name."""
        image, served = self._image(), self._served
        if (topic := image.topics.get(topic_id)) is None:
            name = served.get(topic_id)
            return name if is_deletion and name not in image.topic_ids else None
        served[topic_id] = topic.name
        if len(served) > _NAMES_REMEMBERED_MAX:
            del served[next(iter(served))]
        return topic.name


def in_kafka_format(topic: str, data: Buffer, topic_name: TopicName) -> Steps[bytes]:
    """Convert stored batches.

    The last offset always has a record, if only a tombstone without effect: monitors wait for it before they report.

    Raises:
        TopicAuthorizationFailed: the topic has no conversion. Every client reports this error.
        CorruptMessage: a batch is damaged.
    """
    if topic != GROUP_TOPIC:
        raise TopicAuthorizationFailed(f"{topic} does not have Kafka's format")
    batches, headers = [], list(iterate_headers(data))
    for position, header in headers:
        records: dict[int, tuple[bytes, bytes | None]] = {}
        for stored in () if header.is_control else decode_records(data[position : position + header.size_bytes]):
            if (pair := _convert(stored.key, stored.value, topic_name)) is not None:
                records[stored.offset - header.base_offset] = pair
            yield RECORD_COST
        if position == headers[-1][0]:
            records.setdefault(header.last_offset_delta, (_FILLER_KEY, None))
        if records:
            payload = b"".join(_record(delta, *pair) for delta, pair in records.items())
            if header.codec is not Compression.NONE:
                payload = compress(header.codec, payload)  # otherwise the response could be much larger than requested
            batches.append(seal(header._replace(attributes=header.codec, record_count=len(records)), payload))
        yield RECORD_COST
    return b"".join(batches)


def _convert(key: bytes | None, data: bytes | None, topic_name: TopicName) -> tuple[bytes, bytes | None] | None:
    record = None if key is None or key.startswith(BARRIER_KEY) else _CODEC.decode(key, data)
    if isinstance(record, GroupRecord) and record.value is None:
        return _GROUP_KEY + _string(record.group), None
    if not isinstance(record, OffsetRecord):
        return None
    if (topic := topic_name(record.partition.topic_id, record.value is None)) is None:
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
