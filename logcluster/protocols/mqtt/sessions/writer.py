"""Commits the journal of one MQTT shard during one leadership, and reads the shard's part of the state store."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from functools import partial
from typing import Any, Final, TypeVar

from logcluster.broker.coordinators.journaled import Committer
from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.coordinators.store import StateStore
from logcluster.core.mqtt import records
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.mqtt.core.journal import Effect, Journal
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.mqtt_records import Get, decode_record, encode_record, whole_chunk

log = get_logger("mqtt")

Found = TypeVar("Found")
Pairs = Iterator[tuple[bytes, bytes]]

UNCOMMITTED_BYTES_MAX: Final = 1 * MIB
UNSTORED_BYTES_MAX: Final = 8 * MIB
"""Above either limit, `room` waits."""
BROKER_BYTES_MAX: Final = 48 * MIB
"""For both kinds in all shards. Only a shard with at least an even share waits, so a stuck one cannot stop the rest."""
BACKUP_FACTOR: Final = 8
"""Raises the last two limits while a backup holds the store, so that deliveries continue."""
ROOM_POLL_MS: Final = 20
PAGE_BYTES: Final = 256 * KIB
PAGE_KEYS: Final = 500


def _get(shards: ShardStore, shard: TopicIdPartition, key: bytes) -> bytes | None:
    return shards.values(shard, [records.PREFIX + key]).get(records.PREFIX + key)


def export_sessions(shards: ShardStore, shard: TopicIdPartition, start: bytes) -> Pairs:
    """Like `ShardStore.scan`, but with whole chunks instead of shared payloads, so any version can restore them."""
    for stored_key, value in shards.scan(shard, start):
        if (key := stored_key.removeprefix(records.PREFIX)) >= records.HOLDERS:
            return
        if key[:1] != records.CHUNK:
            yield stored_key, value
        elif (chunk := whole_chunk(key, value, partial(_get, shards, shard))) is not None:
            yield stored_key, encode_record(chunk)


class ShardWriter:
    """Run `run` in a task that ends with the leadership. `writers` is a live view of all writers on the broker."""

    def __init__(self, shard: Shard, store: StateStore, clock: Clock, writers: Collection[ShardWriter]) -> None:
        self.shard = shard
        self._store, self._clock, self._writers = store, clock, writers
        name = str(shard.partition.topic_partition)
        self._committer = Committer(
            shard,
            records.ENTITY,
            clock,
            on_delay=lambda error: log.warning("mqtt_shard_delayed", partition=name, error=error.message),
        )
        self._has_changes = asyncio.Event()
        self.journal = Journal(encode_record, self._has_changes.set)
        self._unstored: deque[tuple[int, int, list[Effect]]] = deque()
        """The end offset, size and effects of each committed batch that the store may lack."""
        self._unstored_bytes = 0

    async def run(self) -> None:
        journal = self.journal
        while True:
            await self._has_changes.wait()
            await self._clock.sleep_ms(0)  # lets the tasks that the same change has woken add theirs
            self._has_changes.clear()
            while journal.has_changes:
                batch = journal.take()
                await self._committer.commit(tuple(batch.changes))
                self._unstored.append((self.shard.partition.log.log_end_offset, batch.size_bytes, batch.on_stored))
                self._unstored_bytes += batch.size_bytes
                journal.committed()
                self.note_stored()

    def discard(self) -> None:
        """Free the changes and effects when the leadership has ended."""
        self.journal.discard()
        self._unstored.clear()

    def note_stored(self) -> None:
        """Run the effects that waited for the store. Call it periodically."""
        stored_offset = self.shard.standby.position.next_offset
        while self._unstored and self._unstored[0][0] <= stored_offset:
            _, size_bytes, effects = self._unstored.popleft()
            self._unstored_bytes -= size_bytes
            for effect in effects:
                effect()

    async def committed(self) -> None:
        """Wait until all changes so far are committed. Cancellation: atomic."""
        done = asyncio.Event()
        self.journal.after(done.set)
        await done.wait()

    async def room(self) -> None:
        """Wait until bulk work may add more changes. Cancellation: atomic."""
        if self.journal.size_bytes >= UNCOMMITTED_BYTES_MAX:
            await self.committed()
        while self._is_full():
            self.shard.store_now()
            await self._clock.sleep_ms(ROOM_POLL_MS)
            self.note_stored()

    @property
    def held_bytes(self) -> int:
        """The size of the changes that the store may lack."""
        return self.journal.size_bytes + self._unstored_bytes

    def _is_full(self) -> bool:
        factor = BACKUP_FACTOR if self.shard.standby.is_limited else 1
        return self._unstored_bytes >= UNSTORED_BYTES_MAX * factor or (
            self.held_bytes * len(self._writers) >= BROKER_BYTES_MAX * factor
            and sum(writer.held_bytes for writer in self._writers) >= BROKER_BYTES_MAX * factor
        )

    async def read(self, work: Callable[[Callable[[bytes], Pairs]], Found]) -> Found:
        """Run `work` off the event loop, with a function that scans the store from a key on. Keys have no prefix."""
        return await self._store.read(lambda shards: work(partial(self._scan, shards)))

    def _scan(self, shards: ShardStore, start: bytes) -> Pairs:
        for key, value in shards.scan(self.shard.partition.topic_id_partition, records.PREFIX + start):
            yield key[len(records.PREFIX) :], value

    async def page(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Read the first stored keys of a range, with their values."""

        def read(scan: Callable[[bytes], Pairs]) -> list[tuple[bytes, bytes]]:
            pairs: list[tuple[bytes, bytes]] = []
            size_bytes = 0
            for key, value in scan(start):
                if key >= end or size_bytes >= PAGE_BYTES or len(pairs) >= PAGE_KEYS:
                    break
                pairs.append((key, value))
                size_bytes += len(value)
            return pairs

        return await self.read(read)

    async def look_up(self, work: Callable[[Get], Found]) -> Found:
        """Like `read`, with a function that reads one key."""
        shard = self.shard.partition.topic_id_partition
        return await self._store.read(lambda shards: work(partial(_get, shards, shard)))

    async def chunks(self, start: bytes, end: bytes) -> list[records.ChunkRecord]:
        """Read the first chunks of a range, with their shared payloads."""

        def read(shards: ShardStore) -> list[records.ChunkRecord]:
            get = partial(_get, shards, self.shard.partition.topic_id_partition)
            chunks: list[records.ChunkRecord] = []
            size_bytes = 0
            for key, value in self._scan(shards, start):
                if key >= end or size_bytes >= PAGE_BYTES or len(chunks) >= PAGE_KEYS:
                    break
                if (chunk := whole_chunk(key, value, get)) is not None:
                    chunks.append(chunk)
                    size_bytes += max(len(value), sum(map(len, chunk.entries)))
            return chunks

        return await self._store.read(read)

    async def load(self) -> AsyncIterator[tuple[bytes, Any]]:
        """Yield the records that a leader keeps in memory. The store has all of them when the shard becomes active."""
        start = b""
        while pairs := await self.page(start, records.CHUNK):
            for key, value in pairs:
                yield key, decode_record(key, value)
            start = pairs[-1][0] + b"\0"
