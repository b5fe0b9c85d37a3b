"""The messages of a replica stream: protobuf, and two fixed-layout messages that reduce the cost per batch.

    data      0 u8 | partition count u16 | for each: handle u32 | high watermark, log start, log end i64
                                                     | size u32 | that many bytes of stamped record batches
    reports   0 u8 | credit in bytes u32 | for each partition: handle u32 | reported offset, log end, log start i64

All integers are big-endian. No protobuf message starts with a zero byte, so the first byte identifies the format.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import starmap
from typing import Any, Final, NamedTuple, cast

from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb

Buffer = bytes | bytearray
PartitionUpdate = tuple[int, bytes, int, int, int]
"""Handle, record batches, high watermark, log start offset, log end offset.

This and `ProgressReport` are plain tuples, because each named tuple would add over 1 % to the calls per batch.
"""
ProgressReport = tuple[int, int, int, int]
"""Handle, reported offset, log end offset, log start offset."""


class Reports(NamedTuple):
    """A follower's offsets, and the additional credit that it grants to the leader."""

    partitions: list[ProgressReport]
    credit_bytes: int


_FIXED_FIELDS: Final = 0
_DATA: Final = struct.Struct("!BH")
_PARTITION: Final = struct.Struct("!IqqqI")
_REPORTS: Final = struct.Struct("!BI")
_PROGRESS: Final = struct.Struct("!Iqqq")


def has_fixed_fields(payload: Buffer) -> bool:
    """Whether the payload is one of the two fixed-layout messages, and not protobuf."""
    return bool(payload) and payload[0] == _FIXED_FIELDS


def encode_data(partitions: Sequence[PartitionUpdate]) -> list[bytes]:
    """Encode a leader's updates as the parts of one message, without copying the batches."""
    parts = [_DATA.pack(_FIXED_FIELDS, len(partitions))]
    for handle, batches, high_watermark, log_start_offset, log_end_offset in partitions:
        parts.append(_PARTITION.pack(handle, high_watermark, log_start_offset, log_end_offset, len(batches)))
        if batches:
            parts.append(batches)
    return parts


def decode_data(payload: Buffer) -> list[PartitionUpdate]:
    """Decode a message from `encode_data`.

    Raises:
        ValueError: the message is malformed.
    """
    source = payload if type(payload) is bytes else memoryview(payload)  # so that large batches are copied once
    position = _DATA.size
    partitions: list[PartitionUpdate] = []
    try:
        _, partition_count = _DATA.unpack_from(payload)
        for _ in range(partition_count):
            handle, high_watermark, log_start_offset, log_end_offset, size = _PARTITION.unpack_from(payload, position)
            position += _PARTITION.size + size
            batches = bytes(source[position - size : position]) if size else b""
            partitions.append((handle, batches, high_watermark, log_start_offset, log_end_offset))
    except struct.error:
        raise ValueError("a replica stream message is truncated") from None
    if position != len(payload):
        raise ValueError("the size of a replica stream message does not match its header")
    return partitions


def encode_reports(reports: Sequence[ProgressReport], credit_bytes: int) -> bytes:
    """Encode a follower's progress reports and the additional credit that it grants."""
    return _REPORTS.pack(_FIXED_FIELDS, credit_bytes) + b"".join(starmap(_PROGRESS.pack, reports))


def decode_reports(payload: Buffer) -> Reports:
    """Decode a message from `encode_reports`.

    Raises:
        ValueError: the message is malformed.
    """
    if len(payload) < _REPORTS.size or (len(payload) - _REPORTS.size) % _PROGRESS.size:
        raise ValueError("a replica stream report has an invalid size")
    _, credit_bytes = _REPORTS.unpack_from(payload)
    return Reports(list(_PROGRESS.iter_unpack(payload[_REPORTS.size :])), credit_bytes)


def read_request(payload: Buffer) -> pb.ReplicateRequest | Reports:
    """Decode a follower's message in either format.

    Raises:
        ValueError, google.protobuf.message.DecodeError: the message is malformed.
    """
    return decode_reports(payload) if has_fixed_fields(payload) else pb.ReplicateRequest.FromString(cast(Any, payload))


def read_response(payload: Buffer) -> pb.ReplicateResponse | list[PartitionUpdate]:
    """Decode a leader's message in either format.

    Raises:
        ValueError, google.protobuf.message.DecodeError: the message is malformed.
    """
    return decode_data(payload) if has_fixed_fields(payload) else pb.ReplicateResponse.FromString(cast(Any, payload))
