"""Scans the transactional ids of a shard page by page, because there may be millions."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from itertools import groupby
from typing import Final

from logcluster.broker.coordinators.store import StateStore
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import MIB
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.transaction_records import TransactionRecordCodec

PAGE_KEYS_MAX: Final = 1_000
PAGE_SIZE_BYTES_MAX: Final = MIB


class StoredIds:
    """Transactional ids as of their newest records in the store. For idle ids, this is their current state."""

    def __init__(self, store: StateStore, codec: TransactionRecordCodec) -> None:
        self._store = store
        self._codec = codec

    async def pages(self, shard: TopicIdPartition) -> AsyncIterator[list[TransactionalId]]:
        """All ids of a shard, in order.

        Raises:
            StorageFailure: the store cannot be read.
        Cancellation: atomic.
        """
        start = b""
        while True:
            page, start = await self._store.read(partial(self._page, shard=shard, start=start))
            if not page:
                return
            yield page

    def _page(self, shards: ShardStore, shard: TopicIdPartition, start: bytes) -> tuple[list[TransactionalId], bytes]:
        """Some ids, whole ones, and where the next ones begin. Blocks."""
        codec = self._codec
        found: list[TransactionalId] = []
        key_count = size_bytes = 0
        for name, pairs in groupby(shards.scan(shard, start), lambda pair: codec.entity_of(pair[0])):
            if key_count >= PAGE_KEYS_MAX or size_bytes >= PAGE_SIZE_BYTES_MAX:
                return found, codec.prefix(name)
            entity = TransactionalId(name)
            for key, value in pairs:
                key_count += 1
                size_bytes += len(value)
                record = codec.decode(key, value)
                if record is not None:
                    entity.replay(record)
            found.append(entity)
        return found, b"\xff"
