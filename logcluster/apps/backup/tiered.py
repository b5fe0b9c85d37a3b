"""Reads tiered records straight from the object store, so that a backup does not load the brokers with them.

The leader names the current manifest. Uploads and retention delete objects at any time, so after a failure the leader
is asked again. Whatever cannot be read here is left to the brokers.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.client.admin.descriptions import ReplicaFacts, replica_facts
from logcluster.client.client import Client
from logcluster.client.connections import Stubs, call
from logcluster.core.tiering.blocks import BlockEntry
from logcluster.core.tiering.lookup import extent_at
from logcluster.core.tiering.manifest import Extent, Listing
from logcluster.core.tiering.names import partition_folder
from logcluster.model.errors import InvalidConfig, LogClusterError, NotLeaderOrFollower, RemoteDataDamaged
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.objects.opening import open_object_store
from logcluster.objects.remote_partition import RemotePartition
from logcluster.objects.store import ObjectStore
from logcluster.record.header import iterate_headers
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1 import admin_pb2

_Loaded = tuple[BlockEntry, bytes]
"""A block, and its batches."""
READ_AHEAD_BYTES: Final = 8 << 20
ATTEMPTS_MAX: Final = 3
"""With the same manifest. A leader that has just been replaced may name one that no longer exists."""
PAUSE_MS: Final = 200
_SETTINGS: Final = ("tiering.url", "tiering.endpoint")


class TierStore:
    """The object store of the cluster, for one backup. It is opened when the first partition needs it.

    Args:
        warn: called with the reason why records are copied through the brokers.
    """

    def __init__(self, client: Client, warn: Callable[[str], None]) -> None:
        self.warn = warn
        self._client = client
        self._store: ObjectStore | None = None
        self._is_given_up = False
        self._opening = asyncio.Lock()
        self._led: dict[tuple[bytes, int], ReplicaFacts] = {}

    async def aclose(self) -> None:
        if self._store is not None:
            await self._store.close()

    def give_up(self, error: LogClusterError) -> None:
        """Leave all partitions to the brokers, so that each need not wait for the same failure."""
        if not self._is_given_up:
            self._is_given_up = True
            self.warn(
                "tiered records were copied through the brokers, because this process cannot read the object store: "
                + error.message
            )

    async def describe(self, leader: PartitionLeader, *, is_fresh: bool = False) -> ReplicaFacts:
        """What the leader reports of a partition. Raises as `PartitionLeader.ask`."""
        key = leader.topic_id, leader.partition
        # The first request asks for all of the broker's partitions, which saves one for each of the others.
        request = admin_pb2.DescribeReplicasRequest(topics=[leader.topic] if is_fresh else [])

        async def send(stubs: Stubs, timeout_ms: int) -> ReplicaFacts:
            replicas = (await call(stubs.admin.DescribeReplicas, request, timeout_ms=timeout_ms)).replicas
            led = {(one.topic_id, one.partition): replica_facts(-1, one) for one in replicas if one.is_leader}
            self._led |= led
            if key not in led:
                raise NotLeaderOrFollower("the leader has changed")
            return led[key]

        return self._led[key] if key in self._led and not is_fresh else await leader.ask(send)

    async def folder(self, leader: PartitionLeader) -> RemotePartition | None:
        """The folder of a partition, or None if the store cannot be used."""
        async with self._opening:
            if self._store is None and not self._is_given_up:
                try:
                    self._store = await self._open()
                except LogClusterError as error:
                    self.give_up(error)
        if self._store is None or self._is_given_up:
            return None
        partition = TopicIdPartition(TopicId(leader.topic_id), leader.partition)
        return RemotePartition(self._store, partition_folder(self._client.cluster_id or "", partition))

    async def _open(self) -> ObjectStore:
        settings = (await self._client.admin.describe_settings(_SETTINGS)).settings
        urls, endpoints = (settings[name].nodes for name in _SETTINGS)
        for node_id, url in urls.items():
            if url.value:
                return open_object_store(url.value, endpoint=endpoints[node_id].value)
        raise InvalidConfig("no broker reports the setting tiering.url")


class TieredPartition:
    """The records of one partition that are in the store, up to `end_offset`."""

    def __init__(self, store: TierStore, leader: PartitionLeader, end_offset: int) -> None:
        self._store = store
        self._leader = leader
        self._end_offset = end_offset
        self._is_over = False
        self._listings: dict[str, Listing] = {}
        """The latest manifest and page."""
        self._blocks: deque[_Loaded] = deque()

    async def read(self, offset: int) -> memoryview | None:
        """Some batches, from the one that has `offset`. None if the caller must ask the brokers."""
        blocks = self._blocks
        if not (blocks and blocks[0][0].base_offset <= offset < blocks[0][0].next_offset):
            loaded = await self._load_current(offset)
            if loaded is None:
                return None
            blocks = self._blocks = deque(loaded)
        _, data = blocks.popleft()
        first = next(position for position, header in iterate_headers(data) if header.next_offset > offset)
        return memoryview(data)[first:]

    async def _load_current(self, offset: int) -> list[_Loaded] | None:
        """As `_load`, by the current manifest. None if the store lacks the offset, or cannot be read."""
        if self._is_over:
            return None
        store, leader = self._store, self._leader
        facts = await store.describe(leader)
        if facts.remote is not None and facts.remote.end_offset <= offset:
            facts = await store.describe(leader, is_fresh=True)  # more may have been uploaded during the backup
        failures: dict[str, int] = {}
        while facts.remote is not None and facts.log_start_offset <= offset < facts.remote.end_offset:
            folder, manifest = await store.folder(leader), facts.remote.manifest
            if folder is None:
                break
            try:
                return await self._load(folder, manifest, offset)
            except LogClusterError as error:
                failures[manifest] = failures.get(manifest, 0) + 1
                if failures[manifest] >= ATTEMPTS_MAX or len(failures) > ATTEMPTS_MAX:
                    self._give_up(error)
                    break
                if failures[manifest] > 1:
                    await leader.context.clock.sleep_ms(PAUSE_MS)
            facts = await store.describe(leader, is_fresh=True)
        self._is_over = offset >= facts.log_start_offset  # otherwise the brokers say where to continue
        return None

    def _give_up(self, error: LogClusterError) -> None:
        if isinstance(error, RemoteDataDamaged):
            self._store.warn(f"{self._leader} was copied through the brokers, because {error.message}")
        else:
            self._store.give_up(error)

    async def _load(self, folder: RemotePartition, manifest: str, offset: int) -> list[_Loaded]:
        """Read the block that has `offset`, and further ones of its segment up to `READ_AHEAD_BYTES`."""
        segment = await self._segment_at(folder, manifest, offset)
        entries = [entry for entry in await folder.index(segment) if entry.next_offset > offset]
        end_position = entries[0].position + READ_AHEAD_BYTES
        entries[1:] = [one for one in entries[1:] if one.position < end_position and one.base_offset < self._end_offset]
        loaded: dict[BlockEntry, bytes] = {}

        async def load(entry: BlockEntry) -> None:
            loaded[entry] = (await folder.block(segment, entry)).batches

        await for_each(entries, load, count_max=len(entries))
        return [(entry, loaded[entry]) for entry in entries]

    async def _segment_at(self, folder: RemotePartition, manifest: str, offset: int) -> Extent:
        earlier, name = self._listings, manifest
        self._listings = {}
        while True:
            listing = self._listings[name] = earlier.get(name) or await folder.listing(name)
            extent = extent_at(listing, offset)
            if not extent.is_page:
                return extent
            name = extent.name
