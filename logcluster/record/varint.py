"""Varints with seven bits per byte, as used by record batches and protobuf."""

from __future__ import annotations


def encode_varint(number: int) -> bytes:
    """The varint of a number that is not negative."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)
