"""Reads timelines from the state store, page by page and off the event loop. The store may lag behind the log."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from logcluster.broker.coordinators.store import StateStore
from logcluster.core.coordinators.schedules.recent import State
from logcluster.core.coordinators.schedules.records import LAST_KEY
from logcluster.model.ids import TopicIdPartition
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.schedule_records import ScheduleRecordCodec, read_end

PAGE_RECORDS_MAX: Final = 5_000

Page = list[tuple[bytes, bytes]]
"""Keys and contents, in order."""


class StoredTimelines:
    """The timelines in the state store. All methods are atomic under cancellation, and may raise StorageFailure."""

    def __init__(self, store: StateStore, codec: ScheduleRecordCodec) -> None:
        self._store = store
        self._codec = codec

    async def look_up(
        self, shard: TopicIdPartition, name: str, keys: Sequence[bytes], *, with_ends: bool = True
    ) -> dict[bytes, State]:
        """Return the contents of pending records and, if `with_ends` is set, the outcomes of ended ones."""
        return await self._store.read(partial(self._look_up, shard=shard, name=name, keys=keys, with_ends=with_ends))

    def _look_up(
        self, shards: ShardStore, shard: TopicIdPartition, name: str, keys: Sequence[bytes], *, with_ends: bool
    ) -> dict[bytes, State]:
        scheduled, ended = self._codec.scheduled_prefix(name), self._codec.end_prefix(name)
        found: dict[bytes, State] = {}
        for key, value in shards.values(shard, (scheduled + key for key in keys)).items():
            found[key[len(scheduled) :]] = value
        if not with_ends:
            return found
        for key, value in shards.values(shard, (ended + key for key in keys)).items():
            found[key[len(ended) :]] = read_end(value)
        return found

    async def page(
        self,
        shard: TopicIdPartition,
        name: str,
        after: bytes,
        *,
        size_bytes_max: int,
        count_max: int = PAGE_RECORDS_MAX,
    ) -> tuple[Page, bytes]:
        """Records behind the key `after`, and up to where these are all that the store has."""

        def read(shards: ShardStore) -> tuple[Page, bytes]:
            page: Page = []
            size_bytes = 0
            for key, value in _scan(shards, shard, self._codec.scheduled_prefix(name), after):
                page.append((key, value))
                size_bytes += len(value)
                if size_bytes >= size_bytes_max or len(page) >= count_max:
                    return page, key
            return page, LAST_KEY

        return await self._store.read(read)

    async def ended(
        self, shard: TopicIdPartition, name: str, after: bytes, *, forget_at_ms: int, count_max: int
    ) -> dict[bytes, State]:
        """Some records behind the key `after` whose end need not be remembered any more, in order."""

        def read(shards: ShardStore) -> dict[bytes, State]:
            found: dict[bytes, State] = {}
            for key, value in _scan(shards, shard, self._codec.end_prefix(name), after):
                end = read_end(value)
                if end.forget_at_ms > forget_at_ms or len(found) >= count_max:
                    break
                found[key] = end
            return found

        return await self._store.read(read)


def _scan(shards: ShardStore, shard: TopicIdPartition, prefix: bytes, after: bytes) -> Iterator[tuple[bytes, bytes]]:
    start = prefix + after + b"\x00" if after else prefix
    for key, value in shards.scan(shard, start):
        if not key.startswith(prefix):
            return
        yield key[len(prefix) :], value
