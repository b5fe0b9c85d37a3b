"""Stores the committed state of coordinators: the latest value of every key, and the position of each shard.

A shard is a partition of an internal topic. Its keys, position and key count change in one batch, so they are always
consistent. Nothing is synced, because the log is the source of truth. A process crash loses nothing, but a power
failure may lose an older change and keep a newer one, which the position would not reveal. A store is therefore valid
for one boot of the machine (`begin_anew_after_boot`), and is rebuilt from the logs after the next. Methods block, so
call them through the disk executor, with one write at a time.

    "b" -> id of the boot      "d" shard key -> value      "p" shard -> position

`shard` is the topic ID and the partition number, 20 bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from logcluster.model.errors import StorageFailure
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.storage.kv_store import Batch, KeyValueStore

Change = tuple[bytes, bytes | None]
"""A key and its new value; None removes the key."""
_POSITION = struct.Struct(">qiq")
_NO_EPOCH = -1
_BOOT_KEY = b"b"
_BEHIND_ALL = b"\xff"


def begin_anew_after_boot(store: KeyValueStore, boot_id: str) -> bool:
    """Empty a store that was not made in this boot of the machine; returns whether there was something in it.

    Args:
        boot_id: as `Filesystem.boot_id` gives it; empty when it is not known, which is never the same boot.

    Raises:
        StorageFailure: the store cannot be used.
    """
    # ablation coordinator-store-of-one-boot: store.get(_BOOT_KEY) is not None
    if boot_id and store.get(_BOOT_KEY) == boot_id.encode():
        return False
    was_used = next(store.scan(b"", _BEHIND_ALL), None) is not None
    batch = Batch()
    batch.delete_range(b"", _BEHIND_ALL)
    batch.put(_BOOT_KEY, boot_id.encode())
    store.write(batch, sync=False)
    return was_used


class ShardPosition(NamedTuple):
    """How far a shard's log has been applied."""

    next_offset: int
    """Everything committed below is in the store."""
    leader_epoch: int | None
    """Of the record before it, to be compared with the log's own history; None: nothing was read yet."""
    key_count: int
    """How many keys the shard has."""


class ShardStore:
    """Shards in one key-value store."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def position(self, shard: TopicIdPartition) -> ShardPosition | None:
        """How far the shard has come; None: it is not in the store.

        Raises:
            StorageFailure: the store cannot be read.
        """
        value = self._store.get(b"p" + _shard_bytes(shard))
        if value is None:
            return None
        if len(value) != _POSITION.size:
            raise StorageFailure("a coordinator's stored position is damaged", size_bytes=len(value))
        next_offset, leader_epoch, key_count = _POSITION.unpack(value)
        return ShardPosition(next_offset, None if leader_epoch == _NO_EPOCH else leader_epoch, key_count)

    def apply(
        self, shard: TopicIdPartition, changes: Sequence[Change], *, next_offset: int, leader_epoch: int | None
    ) -> ShardPosition:
        """Take over what the log says up to `next_offset`; returns the new position.

        Raises:
            StorageFailure: the store cannot be used any further.
        """
        before = self.position(shard)
        key_count = 0 if before is None else before.key_count
        prefix = b"d" + _shard_bytes(shard)
        batch = Batch()
        for key, value in dict(changes).items():
            stored_key = prefix + key
            was_there = self._store.get(stored_key) is not None
            key_count += (value is not None) - was_there
            if value is not None:
                batch.put(stored_key, value)
            elif was_there:
                batch.delete(stored_key)
        position = ShardPosition(next_offset, leader_epoch, key_count)
        self._put_position(batch, shard, position)
        self._store.write(batch, sync=False)
        return position

    def reset(self, shard: TopicIdPartition, *, next_offset: int) -> ShardPosition:
        """Forget the shard's keys; it is to be read anew from `next_offset` on.

        Raises:
            StorageFailure: the store cannot be used any further.
        """
        batch = Batch()
        self._delete_keys(batch, shard)
        position = ShardPosition(next_offset, None, 0)
        self._put_position(batch, shard, position)
        self._store.write(batch, sync=False)
        return position

    def drop(self, shard: TopicIdPartition) -> None:
        """Forget the shard.

        Raises:
            StorageFailure: the store cannot be used any further.
        """
        batch = Batch()
        self._delete_keys(batch, shard)
        batch.delete(b"p" + _shard_bytes(shard))
        self._store.write(batch, sync=False)

    def read(self, shard: TopicIdPartition, prefix: bytes) -> list[tuple[bytes, bytes]]:
        """Every key of the shard that begins with `prefix`, in order, and its value.

        Raises:
            StorageFailure: the store cannot be read.
        """
        start = b"d" + _shard_bytes(shard)
        found = self._store.scan(start + prefix, _after(start + prefix))
        return [(key[len(start) :], value) for key, value in found]

    def values(self, shard: TopicIdPartition, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """The values of those of these keys that the shard has.

        Raises:
            StorageFailure: the store cannot be read.
        """
        prefix = b"d" + _shard_bytes(shard)
        get = self._store.get
        return {key: value for key in keys if (value := get(prefix + key)) is not None}

    def scan(self, shard: TopicIdPartition, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Keys of the shard from `start` on, in order, and their values; reads as far as it is asked to.

        Raises:
            StorageFailure: the store cannot be read.
        """
        prefix = b"d" + _shard_bytes(shard)
        for key, value in self._store.scan(prefix + start, _after(prefix)):
            yield key[len(prefix) :], value

    def first_key(self, shard: TopicIdPartition, start: bytes, end: bytes | None = None) -> bytes | None:
        """The first key of the shard in `[start, end)`; None: there is none. `end=None` is the shard's end.

        Raises:
            StorageFailure: the store cannot be read.
        """
        prefix = b"d" + _shard_bytes(shard)
        stop = _after(prefix) if end is None else prefix + end
        for key, _ in self._store.scan(prefix + start, stop):
            return key[len(prefix) :]
        return None

    def shards(self) -> list[TopicIdPartition]:
        """Every shard that is in the store.

        Raises:
            StorageFailure: the store cannot be read.
        """
        return [_shard(key[1:]) for key, _ in self._store.scan(b"p", b"q")]

    def close(self) -> None:
        """Release the store."""
        self._store.close()

    def _put_position(self, batch: Batch, shard: TopicIdPartition, position: ShardPosition) -> None:
        leader_epoch = _NO_EPOCH if position.leader_epoch is None else position.leader_epoch
        batch.put(b"p" + _shard_bytes(shard), _POSITION.pack(position.next_offset, leader_epoch, position.key_count))

    def _delete_keys(self, batch: Batch, shard: TopicIdPartition) -> None:
        prefix = b"d" + _shard_bytes(shard)
        batch.delete_range(prefix, _after(prefix))


def _shard_bytes(shard: TopicIdPartition) -> bytes:
    return shard.topic_id + shard.partition.to_bytes(4, "big")


def _shard(data: bytes) -> TopicIdPartition:
    return TopicIdPartition(TopicId(data[:-4]), int.from_bytes(data[-4:], "big"))


def _after(prefix: bytes) -> bytes:
    """The first key behind all that begin with `prefix`, which is not all 0xff."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1])
