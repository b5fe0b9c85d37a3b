"""Encodes many value-only records at once: no key, no headers, one timestamp.

A loop over the records would cost more than all other work of the producer, so this module works on columns: lengths,
varints and one join. Records of equal size differ only in their offsets, which are filled in afterwards with a stride.

`reference` describes the layout of a record. Offsets up to `RECORDS_PER_BATCH_MAX` take at most three bytes as varints;
within a block of 8,192 offsets, the third byte is the same.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Final

from logcluster.record.varint import encode_varint

_ONE_BYTE_OFFSETS: Final = 64
_BLOCK_OFFSETS: Final = 8_192
_LOW: Final = bytes(range(0x80, 0x100, 2)) * (_BLOCK_OFFSETS // 64)
"""First bytes of the offsets of a block."""
_HIGH: Final = b"".join(bytes((byte,)) * 64 for byte in range(_BLOCK_OFFSETS // 64))
"""Second bytes."""
_HIGH_CONTINUED: Final = bytes(byte | 0x80 for byte in _HIGH)
"""Second bytes where a third one follows."""
_REMEMBERED_MAX: Final = 16_384


def encode_zigzag(number: int) -> bytes:
    """The zigzag varint of a number that is not negative."""
    return encode_varint(number << 1)


class _Varints(dict[int, bytes]):
    """A cache of the varints of small numbers."""

    __slots__ = ()

    def __missing__(self, number: int) -> bytes:
        encoded = encode_zigzag(number)
        if number < _REMEMBERED_MAX:
            self[number] = encoded
        return encoded


class _Lengths(dict[int, bytes]):
    """A cache by value size: the last byte of the previous record, followed by the length prefix of the record with
    this value.
    """

    __slots__ = ("_besides",)

    def __init__(self, besides: int) -> None:
        super().__init__()
        self._besides = besides

    def __missing__(self, size: int) -> bytes:
        encoded = b"\x00" + encode_zigzag(self._besides + len(_VARINTS[size]) + size)
        if size < _REMEMBERED_MAX:
            self[size] = encoded
        return encoded


class _LengthsBesides(dict[int, _Lengths]):
    __slots__ = ()

    def __missing__(self, besides: int) -> _Lengths:
        lengths = self[besides] = _Lengths(besides)
        return lengths


_VARINTS: Final = _Varints()
_LENGTHS: Final = _LengthsBesides()


@lru_cache(maxsize=4)
def _keyless_offsets(block: int) -> list[bytes]:
    """What each record of a block has between its timestamp and its value's size: its offset, and no key."""
    end = bytes((block, 1)) if block else b"\x01"
    offsets = [bytes(pair) + end for pair in zip(_LOW, _HIGH_CONTINUED if block else _HIGH, strict=True)]
    if not block:
        offsets[:_ONE_BYTE_OFFSETS] = [bytes((2 * offset, 1)) for offset in range(_ONE_BYTE_OFFSETS)]
    return offsets


class Values:
    """Values that are measured once, so that dividing them among batches takes no further pass over them.

    Args:
        values: at least one, and nothing but `bytes`.
    """

    __slots__ = ("_starts", "is_uniform", "size_bytes_max", "sizes", "values")

    def __init__(self, values: list[bytes]) -> None:
        self.values = values
        self.sizes = sizes = list(map(len, values))
        self.is_uniform = sizes.count(sizes[0]) == len(sizes)
        self.size_bytes_max = sizes[0] if self.is_uniform else max(sizes)
        self._starts: Sequence[int] = () if self.is_uniform else list(accumulate(sizes, initial=0))

    def size_bytes(self, begin: int, end: int, overhead_bytes: int) -> int:
        """The size of a range of the values, with an overhead for each."""
        if self.is_uniform:
            return (end - begin) * (self.size_bytes_max + overhead_bytes)
        return self._starts[end] - self._starts[begin] + (end - begin) * overhead_bytes

    def fitting_end(self, begin: int, end: int, overhead_bytes: int, room_bytes: int) -> int:
        """Lower `end` until the range fits into `room_bytes`, or is empty."""
        if self.size_bytes(begin, end, overhead_bytes) <= room_bytes:
            return end
        ends = range(begin + 1, end)
        return begin + bisect_right(ends, room_bytes, key=lambda end: self.size_bytes(begin, end, overhead_bytes))


def record_overhead(value_size_bytes: int, *, last_offset: int, timestamp_delta_ms: int) -> int:
    """What a record takes besides its value at most, for values and offsets up to these."""
    varints = _VARINTS
    inner = 4 + len(varints[timestamp_delta_ms]) + len(varints[last_offset]) + len(varints[value_size_bytes])
    return inner - 1 + len(varints[inner + value_size_bytes])


def encode_values(
    values: Values, begin: int, end: int, *, first_offset: int, timestamp_delta_ms: int
) -> list[bytes | bytearray]:
    """Encode one record for each value of a range; returns a few parts that follow one another.

    Args:
        timestamp_delta_ms: from the first record of the batch on; not negative.
    """
    parts: list[bytes | bytearray] = []
    offset = first_offset
    while begin < end:
        # Within a block all offsets have varints of one length.
        is_short = offset < _ONE_BYTE_OFFSETS
        stop = min(end, begin + (_ONE_BYTE_OFFSETS - offset if is_short else _BLOCK_OFFSETS - offset % _BLOCK_OFFSETS))
        block = values.values[begin:stop]
        if values.is_uniform:
            parts += _encode_uniform(block, values.size_bytes_max, offset, timestamp_delta_ms)
        else:
            parts.append(_encode_mixed(block, values.sizes[begin:stop], offset, timestamp_delta_ms))
        offset += stop - begin
        begin = stop
    return parts


def _encode_uniform(values: list[bytes], size: int, offset: int, timestamp_delta_ms: int) -> list[bytes | bytearray]:
    """Values of one size, within a block of offsets."""
    varints = _VARINTS
    count = len(values)
    offset_size = len(varints[offset])
    front = b"\x00" + varints[timestamp_delta_ms]
    back = b"\x01" + varints[size]
    front = varints[len(front) + offset_size + len(back) + size + 1] + front
    # What stands between two values: the end of one record, and the beginning of the next.
    between = bytearray(b"\x00" + front + varints[offset] + back)
    records = between.join(values)
    if count > 1:
        position = size + 1 + len(front)
        stride = size + len(between)
        place = (offset + 1) % _BLOCK_OFFSETS
        if offset_size == 1:
            records[position::stride] = bytes(range(2 * offset + 2, 2 * (offset + count), 2))
        else:
            high = _HIGH if offset_size == 2 else _HIGH_CONTINUED
            records[position::stride] = _LOW[place : place + count - 1]
            records[position + 1 :: stride] = high[place : place + count - 1]
    return [bytes(between[1:]), records, b"\x00"]


def _encode_mixed(values: list[bytes], sizes: list[int], offset: int, timestamp_delta_ms: int) -> bytes:
    """Values of any sizes, within a block of offsets."""
    front = b"\x00" + _VARINTS[timestamp_delta_ms]
    lengths = _LENGTHS[len(front) + len(_VARINTS[offset]) + 2]
    count, place = len(values), offset % _BLOCK_OFFSETS
    parts = [front] * (5 * count)
    parts[0::5] = map(lengths.__getitem__, sizes)
    parts[2::5] = _keyless_offsets(offset // _BLOCK_OFFSETS)[place : place + count]
    parts[3::5] = map(_VARINTS.__getitem__, sizes)
    parts[4::5] = values
    parts[0] = lengths[sizes[0]][1:]
    parts.append(b"\x00")
    return b"".join(parts)
