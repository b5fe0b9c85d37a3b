"""Encodes and decodes Fetch responses without copying their record batches.

Protobuf copies a field when it is set, nested, encoded, parsed and read. A fetch response consists almost entirely of
records, so only the remainder goes through protobuf here. The encoding is that of an ordinary `FetchResponse`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from logcluster.model.limits import KIB
from logcluster.record.varint import encode_varint
from logcluster.wire.gen.logcluster.v1.data_pb2 import FetchResponse, FetchStreamResponse, PartitionFetch
from logcluster.wire.message_steps import Buffer, next_field

_SIZED: Final = 2
_PARTITIONS: Final = FetchResponse.PARTITIONS_FIELD_NUMBER
_BATCHES: Final = PartitionFetch.BATCHES_FIELD_NUMBER
_PARTITIONS_TAG: Final = bytes((_PARTITIONS << 3 | _SIZED,))
_BATCHES_TAG: Final = bytes((_BATCHES << 3 | _SIZED,))
_STREAMED_TAG: Final = bytes((FetchStreamResponse.RESPONSE_FIELD_NUMBER << 3 | _SIZED,))
_SPLIT_SIZE_BYTES_MIN: Final = 16 * KIB
"""Smaller answers are copied faster than taken apart."""


class FetchedPart(NamedTuple):
    """The part of a response for one partition."""

    answer: PartitionFetch
    """Everything else; in a small answer that was read, the batches, too."""
    batches: Buffer


class FetchAnswer(NamedTuple):
    """A whole fetch response."""

    partitions: list[FetchedPart]
    throttle_ms: int = 0


def encode_part(part: FetchedPart) -> list[bytes]:
    """One partition's part of an answer, in pieces; its batches, which are `bytes`, are not copied."""
    head = part.answer.SerializeToString()
    batches = bytes(part.batches)
    if not batches:
        return [_PARTITIONS_TAG, encode_varint(len(head)), head]
    start = _BATCHES_TAG + encode_varint(len(batches))
    return [_PARTITIONS_TAG + encode_varint(len(head) + len(start) + len(batches)) + head + start, batches]


def join_answer(parts: Iterable[list[bytes]], throttle_ms: int = 0) -> bytes:
    """The answer that consists of these parts, as `encode_part` makes them."""
    return b"".join(_pieces(parts, throttle_ms))


def join_stream_answer(parts: Iterable[list[bytes]], throttle_ms: int = 0) -> bytes:
    """As `join_answer`, within a `FetchStreamResponse`."""
    pieces = _pieces(parts, throttle_ms)
    return b"".join((_STREAMED_TAG, encode_varint(sum(map(len, pieces))), *pieces))


def _pieces(parts: Iterable[list[bytes]], throttle_ms: int) -> list[bytes]:
    pieces = [FetchResponse(throttle_ms=throttle_ms).SerializeToString()] if throttle_ms else []
    for part in parts:
        pieces += part
    return pieces


def split_answer(data: bytes | bytearray) -> FetchAnswer:
    """Read an answer; batches of a large one are views of `data`.

    Raises:
        DecodeError: it is none.
    """
    if len(data) < _SPLIT_SIZE_BYTES_MIN:
        response = FetchResponse.FromString(bytes(data))
        return FetchAnswer([FetchedPart(part, part.batches) for part in response.partitions], response.throttle_ms)
    view = memoryview(data)
    parts: list[FetchedPart] = []
    rest: list[Buffer] = []
    position, end = 0, len(view)
    while position < end:
        begin = position
        number, body, position = next_field(view, position, end)
        if number == _PARTITIONS:
            parts.append(_split_part(view[body:position]))
        else:
            rest.append(view[begin:position])
    return FetchAnswer(parts, FetchResponse.FromString(b"".join(rest)).throttle_ms)


def _split_part(view: memoryview) -> FetchedPart:
    batches: Buffer = b""
    rest: list[Buffer] = []
    position = kept = 0
    end = len(view)
    while position < end:
        begin = position
        number, body, position = next_field(view, position, end)
        if number == _BATCHES:
            batches = view[body:position]
            rest.append(view[kept:begin])
            kept = position
    rest.append(view[kept:])
    return FetchedPart(PartitionFetch.FromString(b"".join(rest)), batches)
