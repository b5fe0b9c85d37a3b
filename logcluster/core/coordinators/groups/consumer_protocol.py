"""Decodes the parts of Kafka's consumer protocol that a coordinator needs.

Members of protocol type "consumer" send a subscription when they join, and the leader sends an assignment for each. In
every version, both start with a version number and topics. Since version 1, a subscription also lists the owned
partitions. The rest is opaque. Bytes that cannot be decoded yield no information here, but are still relayed.
"""

from __future__ import annotations

import struct
from struct import Struct
from typing import Final

CONSUMER: Final = "consumer"
"""The protocol type of those whose bytes are read here."""
_SHORT: Final = Struct(">h")
_INT: Final = Struct(">i")


class _Reader:
    """Reads a message from its start. It raises ValueError or `struct.error` if the message is truncated."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def short(self) -> int:
        (value,) = _SHORT.unpack_from(self._data, self._position)
        self._position += _SHORT.size
        return int(value)

    def count(self, item_size_bytes_min: int) -> int:
        """The length of a list; never more than there can be."""
        (value,) = _INT.unpack_from(self._data, self._position)
        self._position += _INT.size
        if not 0 <= value * item_size_bytes_min <= len(self._data) - self._position:
            raise ValueError("a list is longer than the rest of the message")
        return int(value)

    def text(self) -> str:
        length = self.short()
        end = self._position + length
        if length < 0 or end > len(self._data):
            raise ValueError("a string is truncated")
        text = self._data[self._position : end].decode()
        self._position = end
        return text

    def skip_bytes(self) -> None:
        (length,) = _INT.unpack_from(self._data, self._position)
        self._position += _INT.size + max(length, 0)

    def ints(self) -> list[int]:
        count = self.count(_INT.size)
        found = [_INT.unpack_from(self._data, self._position + index * _INT.size)[0] for index in range(count)]
        self._position += count * _INT.size
        return found


def subscribed_topics(metadata: bytes) -> frozenset[str] | None:
    """The topics that a member wants to read; None: it does not say so in a known way."""
    reader = _Reader(metadata)
    try:
        reader.short()
        return frozenset(reader.text() for _ in range(reader.count(_SHORT.size)))
    except struct.error, ValueError:
        return None


def owned_topics(metadata: bytes) -> frozenset[str]:
    """The topics of which a member has kept partitions while it joins, as far as it says so."""
    reader = _Reader(metadata)
    try:
        if reader.short() < 1:
            return frozenset()
        for _ in range(reader.count(_SHORT.size)):
            reader.text()
        reader.skip_bytes()
        owned = [(reader.text(), reader.ints()) for _ in range(reader.count(_SHORT.size + _INT.size))]
    except struct.error, ValueError:
        return frozenset()
    return frozenset(topic for topic, partitions in owned if partitions)


def assigned_partitions(assignment: bytes) -> list[tuple[str, int]] | None:
    """Topics and numbers of the partitions that a member was given; None: that is not said in a known way."""
    reader = _Reader(assignment)
    found: list[tuple[str, int]] = []
    try:
        reader.short()
        for _ in range(reader.count(_SHORT.size + _INT.size)):
            topic = reader.text()
            found += [(topic, partition) for partition in reader.ints()]
    except struct.error, ValueError:
        return None
    return found
