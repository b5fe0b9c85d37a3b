"""Chooses the partition of a record.

A record with a key goes by its hash. Records without a key use sticky partitioning (KIP-480): one partition until its
batch is closed, then another. That fills batches and spreads records evenly over time. Pure; randomness is injected.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from logcluster.model.errors import InvalidConfig
from logcluster.model.hashing import DEFAULT_PARTITIONER, PARTITIONERS, KeyHash

_CACHED_KEYS_MAX: Final = 65_536
_CACHED_KEY_SIZE_BYTES_MAX: Final = 128
_LIBRDKAFKA_NAMES: Final = {
    "consistent": "crc32",
    "consistent_random": "crc32",
    "fnv1a_random": "fnv1a",
    "murmur2_random": "murmur2",
}


def _with_cache(compute: KeyHash) -> KeyHash:
    """Keys repeat, so the hashes of recent short ones are remembered."""
    cached = lru_cache(maxsize=_CACHED_KEYS_MAX)(compute)

    def hash_of(key: bytes) -> int:
        if len(key) <= _CACHED_KEY_SIZE_BYTES_MAX and type(key) is bytes:
            return cached(key)
        return compute(bytes(key))

    return hash_of


_KEY_HASHES: Final = {name: _with_cache(compute) for name, compute in PARTITIONERS.items()}
key_hash: Final = _KEY_HASHES[DEFAULT_PARTITIONER]


def key_hash_of(partitioner: str) -> KeyHash:
    """Return the hash of a partitioner; the default for a topic that has none, or one of a later version."""
    return _KEY_HASHES.get(partitioner, key_hash)


def checked_partitioner(name: object) -> str:
    """Return our name of a partitioner, or raise `InvalidConfig`."""
    if not isinstance(name, str) or (name not in PARTITIONERS and name not in _LIBRDKAFKA_NAMES):
        raise InvalidConfig(
            f"partitioner must be one of {', '.join(PARTITIONERS)}, not {name!r}",
            hint="for a mapping of your own, use `producer.send(..., partition=...)`",
        )
    return _LIBRDKAFKA_NAMES.get(name, name)


class StickyPartition:
    """The partition that records without a key go to at the moment.

    Args:
        generator: decides where to start and where to go next.
    """

    __slots__ = ("_generator", "current")

    def __init__(self, generator: random.Random) -> None:
        self._generator = generator
        self.current: int | None = None

    def rotate(self, candidates: Sequence[int]) -> int:
        """Choose another of `candidates` (not empty), the current one only if it is alone."""
        count = len(candidates)
        chosen = candidates[self._generator.randrange(count)] if count > 1 else candidates[0]
        if chosen == self.current and count > 1:
            chosen = candidates[(candidates.index(chosen) + 1) % count]
        self.current = chosen
        return chosen
