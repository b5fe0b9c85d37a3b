"""Varints with seven bits per byte, as used by record batches and protobuf."""

from __future__ import annotations

from typing import Final

_VARINT_BITS_MAX: Final = 63


def encode_varint(number: int) -> bytes:
    """The varint of a number that is not negative."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def read_varint(data: bytes | bytearray | memoryview, position: int) -> tuple[int, int]:
    """Return a zigzag varint and the position after it.

    Raises:
        IndexError: it goes on beyond the end.
        ValueError: it is longer than a number of 64 bits can be.
    """
    byte = data[position]
    position += 1
    raw = byte & 0x7F
    shift = 7
    while byte & 0x80:
        if shift > _VARINT_BITS_MAX:
            raise ValueError("a varint is too long")
        byte = data[position]
        position += 1
        raw |= (byte & 0x7F) << shift
        shift += 7
    return (raw >> 1) ^ -(raw & 1), position
