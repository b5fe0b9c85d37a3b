"""Decodes a `SendBatchesRequest` without copying its records, which protobuf would do twice: to parse, and to read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from logcluster.model.limits import KIB
from logcluster.record.varint import encode_varint
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import EncodedRecords, OutgoingBatch, SendBatchesRequest
from logcluster.wire.message_steps import Buffer, is_quick, next_field

_SIZED: Final = 2
_SPLIT_SIZE_BYTES_MIN: Final = 32 * KIB
"""Smaller batches are copied faster than taken apart."""
_BATCH_FIELDS_MAX: Final = 16
_REQUEST_FIELDS_MAX: Final = 512


class SplitRequest(NamedTuple):
    """A request whose large batches lack their `EncodedRecords.data`."""

    message: SendBatchesRequest
    data: Mapping[int, memoryview]
    """By the position of the batch."""


class _Field(NamedTuple):
    whole: memoryview
    number: int
    content: memoryview


class _UnusualError(Exception):
    """The request is left to protobuf."""


def split_request(data: bytes) -> SplitRequest | None:
    """Return None for a request that is small, or unusual. Raises as `message_steps.measure`."""
    if len(data) < _SPLIT_SIZE_BYTES_MIN:
        return None
    rest: list[Buffer] = []
    views: dict[int, memoryview] = {}
    position = 0
    try:
        for field in _fields(memoryview(data), _REQUEST_FIELDS_MAX):
            is_batch = field.number == SendBatchesRequest.BATCHES_FIELD_NUMBER
            if is_batch and len(field.content) >= _SPLIT_SIZE_BYTES_MIN:
                batch_rest, records = _take(field.content, OutgoingBatch.RECORDS_FIELD_NUMBER)
                records_rest, views[position] = _take(records, EncodedRecords.DATA_FIELD_NUMBER)
                batch = batch_rest + _sized(OutgoingBatch.RECORDS_FIELD_NUMBER, records_rest)
                rest.append(_sized(field.number, batch))
            else:
                rest.append(field.whole)
            position += is_batch
    except _UnusualError:
        return None
    remainder, message = b"".join(rest), SendBatchesRequest()
    if not views or not is_quick(message.DESCRIPTOR, remainder):
        return None
    message.ParseFromString(remainder)
    return SplitRequest(message, views)


def _fields(data: memoryview, count_max: int) -> list[_Field]:
    """Only a field with a size has its number here. Protobuf takes one of a wrong type for unknown."""
    fields: list[_Field] = []
    start = 0
    while start < len(data):
        if len(fields) == count_max:
            raise _UnusualError
        number, body, end = next_field(data, start, len(data))
        fields.append(_Field(data[start:end], number if data[start] & 7 == _SIZED else 0, data[body:end]))
        start = end
    return fields


def _take(data: memoryview, number: int) -> tuple[bytes, memoryview]:
    """Return a message without its only field of this number, and the content of that field."""
    fields = _fields(data, _BATCH_FIELDS_MAX)
    found = [field.content for field in fields if field.number == number]
    if len(found) != 1:
        raise _UnusualError
    return b"".join(field.whole for field in fields if field.number != number), found[0]


def _sized(number: int, content: bytes) -> bytes:
    return bytes((number << 3 | _SIZED,)) + encode_varint(len(content)) + content
