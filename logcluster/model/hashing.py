"""The hashes that map keys to partitions."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final

from logcluster.model.abbreviation import NAME_LENGTH_MAX

_SEED: Final = 0x9747B28C
_MULTIPLIER: Final = 0x5BD1E995
_MASK: Final = 0xFFFFFFFF
_SHORT_KEY_SIZE_BYTES: Final = 128
_UNPACKERS: Final[tuple[Callable[[bytes], tuple[int, ...]], ...]] = tuple(
    struct.Struct(f"<{count}I").unpack_from for count in range(_SHORT_KEY_SIZE_BYTES // 4 + 1)
)


def murmur2(key: bytes) -> int:
    """Hash as Kafka's Java client does (MurmurHash2, 32 bits, its seed); unsigned."""
    length = len(key)
    word_count = length >> 2
    words = _UNPACKERS[word_count](key) if word_count < len(_UNPACKERS) else struct.unpack_from(f"<{word_count}I", key)
    value = _SEED ^ length
    for word in words:
        word = (word * _MULTIPLIER) & _MASK
        value = ((value * _MULTIPLIER) & _MASK) ^ (((word ^ (word >> 24)) * _MULTIPLIER) & _MASK)
    rest = length & 3
    if rest:
        value = ((value ^ int.from_bytes(key[-rest:], "little")) * _MULTIPLIER) & _MASK
    value = ((value ^ (value >> 13)) * _MULTIPLIER) & _MASK
    return value ^ (value >> 15)


def _positive_murmur2(key: bytes) -> int:
    return murmur2(key) & 0x7FFFFFFF


def _fnv1a(key: bytes) -> int:
    """The 32-bit FNV-1a hash. As in sarama, it is read as a signed number whose sign is dropped."""
    value = 0x811C9DC5
    for byte in key:
        value = ((value ^ byte) * 0x01000193) & _MASK
    return min(value, _MASK + 1 - value)


KeyHash = Callable[[bytes], int]
"""Returns a non-negative number, whose remainder by the partition count is the key's partition."""
DEFAULT_PARTITIONER: Final = "murmur2"
PARTITIONERS: Final[Mapping[str, KeyHash]] = {"murmur2": _positive_murmur2, "crc32": zlib.crc32, "fnv1a": _fnv1a}
"""The defaults of Kafka's Java client, librdkafka and sarama."""


def partition_of(key: str, partitions: int) -> int:
    """Which of `partitions` shards an entity belongs to."""
    return (_cached_hash(key) if len(key) <= NAME_LENGTH_MAX else _hash(key)) % partitions


def _hash(key: str) -> int:
    return _positive_murmur2(key.encode())


_cached_hash: Final = lru_cache(maxsize=4_096)(_hash)  # asked several times for each call that a coordinator gets
