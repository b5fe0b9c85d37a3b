"""A place in a topic, as one offset per partition, and its short form for links.

Pure. A time would be shorter, but timestamps are neither unique nor ordered, so pages would skip or repeat records.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX
from logcluster.record.varint import encode_varint, read_varint

Cursor = Mapping[int, int]
"""By partition, the offset of the first record after the place. A partition whose place is unknown is left out."""

_UNKNOWN: Final = -1
_OFFSET_MAX: Final = 2**63 - 1
_SIZE_BYTES_MAX: Final = 10 * PARTITIONS_PER_TOPIC_MAX
_RAW_DEFLATE: Final = -15
_HINT: Final = "open the messages of the topic again to start from its newest records"


def encode_cursor(cursor: Cursor, *, topic_id: bytes, partitions: Sequence[int]) -> str:
    """The cursor as URL-safe text: about two characters per partition if their offsets are similar."""
    parts = []
    previous = 0
    for partition in partitions:
        offset = cursor.get(partition, _UNKNOWN)
        step, previous = offset - previous, offset
        parts.append(encode_varint(2 * step if step >= 0 else -2 * step - 1))
    packed = zlib.compress(b"".join(parts), wbits=_RAW_DEFLATE)
    return base64.urlsafe_b64encode(_fingerprint(topic_id, partitions) + packed).decode().rstrip("=")


def decode_cursor(text: str, *, topic_id: bytes, partitions: Sequence[int]) -> Cursor:
    """Read a cursor. All records of a partition that was added since come after it.

    Raises:
        InvalidRequest: the text is damaged, or belongs to another topic or partition.
    """
    fingerprint = _fingerprint(topic_id, partitions)
    try:
        data = base64.urlsafe_b64decode(text + "==")
        offsets = _unpack(data[len(fingerprint) :])
    except ValueError, IndexError, zlib.error:
        raise InvalidRequest("the position in this link is incomplete or damaged", hint=_HINT) from None
    if not data.startswith(fingerprint) or len(offsets) > len(partitions):
        raise InvalidRequest(
            "the position in this link belongs to another partition, or to a deleted topic of the same name", hint=_HINT
        )
    offsets += [0] * (len(partitions) - len(offsets))
    return {partition: offset for partition, offset in zip(partitions, offsets, strict=True) if offset != _UNKNOWN}


def _unpack(packed: bytes) -> list[int]:
    decompressor = zlib.decompressobj(_RAW_DEFLATE)
    data = decompressor.decompress(packed, _SIZE_BYTES_MAX)
    if not decompressor.eof or not data:
        raise ValueError("incomplete")
    offsets = []
    position = offset = 0
    while position < len(data):
        step, position = read_varint(data, position)
        offset += step
        if not _UNKNOWN <= offset <= _OFFSET_MAX:
            raise ValueError("not an offset")
        offsets.append(offset)
    return offsets


def _fingerprint(topic_id: bytes, partitions: Sequence[int]) -> bytes:
    return zlib.crc32(topic_id, partitions[0]).to_bytes(4, "big")
