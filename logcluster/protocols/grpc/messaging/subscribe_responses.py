"""Encodes a `SubscribeResponse` with a single copy of its records. Protobuf would make three."""

from __future__ import annotations

from typing import Final

from logcluster.record.compression import Buffer
from logcluster.record.header import APPEND_TIME_FLAG, BatchHeader
from logcluster.record.varint import encode_varint
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import EncodedRecords, PartitionRecords, SubscribeResponse

_SIZED: Final = 2
_PARTITIONS_TAG: Final = bytes((SubscribeResponse.PARTITIONS_FIELD_NUMBER << 3 | _SIZED,))
_BATCHES_TAG: Final = bytes((PartitionRecords.BATCHES_FIELD_NUMBER << 3 | _SIZED,))
_DATA_TAG: Final = bytes((EncodedRecords.DATA_FIELD_NUMBER << 3 | _SIZED,))


def batch_field(header: BatchHeader, records: Buffer, count: int) -> tuple[bytes, Buffer]:
    """Encode records of a batch as one item of `PartitionRecords.batches`."""
    head = EncodedRecords(count=count, base_offset=header.base_offset, base_timestamp_ms=header.base_timestamp_ms)
    if header.attributes & APPEND_TIME_FLAG:
        head.is_append_time, head.base_timestamp_ms = True, header.max_timestamp_ms
    start = head.SerializeToString() + _DATA_TAG + encode_varint(len(records))
    return _BATCHES_TAG + encode_varint(len(start) + len(records)) + start, records


def partition_field(head: PartitionRecords, fields: list[Buffer]) -> list[Buffer]:
    """Encode one item of `SubscribeResponse.partitions`, given some of its fields in their encoded form."""
    start = head.SerializeToString()
    return [_PARTITIONS_TAG + encode_varint(len(start) + sum(map(len, fields))) + start, *fields]
