"""Encodes members in the classic consumer protocol, for tools that support no other kind of group."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from struct import Struct
from typing import Final

from logcluster.protocols.kafka.codec.primitives import INT16, INT32, size, text

_VERSION: Final = INT16.pack(0)
_NO_USER_DATA: Final = INT32.pack(-1)


def subscription(topics: Iterable[str]) -> bytes:
    """A member that wants to read these topics."""
    names = [text(topic, is_flexible=False) for topic in topics]
    return b"".join((_VERSION, size(len(names), is_flexible=False), *names, _NO_USER_DATA))


def assignment(partitions: Mapping[str, list[int]]) -> bytes:
    """A member that reads these partitions of topics."""
    parts = [_VERSION, size(len(partitions), is_flexible=False)]
    for topic, numbers in partitions.items():
        parts += [text(topic, is_flexible=False), size(len(numbers), is_flexible=False)]
        parts.append(Struct(f">{len(numbers)}i").pack(*numbers))
    return b"".join((*parts, _NO_USER_DATA))
