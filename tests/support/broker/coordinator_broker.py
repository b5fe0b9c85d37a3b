"""One broker's coordinators at the bench, in virtual time; the tests are in the files beside."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from typing import Any

from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.replication.partition import Partition
from logcluster.core.coordinators.machine import Coordinator, RecordCodec, Result
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import MetadataRecord, PartitionRecord, TopicRecord
from logcluster.model.errors import (
    NotLeaderOrFollower,
)
from logcluster.model.hashing import partition_of
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.storage.kv_store import MemoryKeyValueStore
from logcluster.storage.shard_store import ShardStore
from logcluster_sim.clock import SimulatedClock
from support.broker.coordinator_bench import (
    TOPIC,
    TOPIC_ID,
    GatedDisk,
    Notebooks,
    NoteCodec,
    Roles,
    make_partition,
)

ORDERS = TopicId(b"o" * 16)
KEYS = {index: next(f"k{n}" for n in range(100) if partition_of(f"k{n}", 3) == index) for index in range(3)}
"""An entity of each shard."""


class Broker(Listener):
    """Broker 1 of a cluster whose topic of notes has three partitions; it has replicas of partitions 0 and 1.

    Args:
        found: a record of each shard that is in the store already, which has come to `next_offset`.
    """

    def __init__(
        self, found: Mapping[TopicIdPartition, tuple[bytes, bytes]] | None = None, *, next_offset: int = 0
    ) -> None:
        self.clock = SimulatedClock(asyncio.get_running_loop())
        self.disk = GatedDisk()
        shards = ShardStore(MemoryKeyValueStore())
        for key, pair in (found or {}).items():
            shards.apply(key, [pair], next_offset=next_offset, leader_epoch=1 if next_offset else None)
        self.store = StateStore(shards, broker_id=1, disk=self.disk)
        self.hosted: dict[int, Partition] = {index: make_partition(self.clock, index=index) for index in (0, 1)}
        self.others: dict[TopicIdPartition, Partition] = {}
        """Partitions of other topics."""
        self.coordinator = Notebooks()
        self.image: MetadataImage = EMPTY
        self.heard: list[tuple[str, tuple[str, ...]]] = []
        self.ended: list[int] = []
        self.runtime = self.build(self.coordinator, NoteCodec())
        self.runtime.listen(self)
        self.runtimes = [self.runtime]

    def build(self, coordinator: Coordinator[Any, Any], codec: RecordCodec[Any]) -> CoordinatorRuntime:
        return CoordinatorRuntime(
            coordinator,
            codec=codec,
            store=self.store,
            replicas=self,
            broker_id=1,
            clock=self.clock,
            disk=self.disk,
        )

    def learn(self, *records: MetadataRecord) -> None:
        """The controller has committed these."""
        self.image, delta = self.image.apply(records, offset=self.image.offset + 1, term=1)
        for publisher in (self.store, *self.runtimes):
            publisher.on_metadata(self.image, delta)

    def place(self, index: int, *replicas: int, topic_id: TopicId = TOPIC_ID) -> PartitionRecord:
        return PartitionRecord(
            topic_id=topic_id,
            partition=index,
            replicas=replicas,
            in_sync_replicas=replicas,
            leader_id=replicas[0],
            leader_epoch=5,
        )

    def create_topic(self) -> None:
        self.learn(
            TopicRecord(name=TOPIC, topic_id=TOPIC_ID), self.place(0, 1, 2), self.place(1, 1, 2), self.place(2, 3, 2)
        )

    def lead(self, index: int, epoch: int = 1) -> Roles:
        roles = Roles(self.hosted[index])
        roles.lead(epoch)
        roles.commit()
        return roles

    async def pass_time(self, delay_ms: int = 100) -> None:
        await self.clock.sleep_ms(delay_ms)

    def shards(self) -> list[tuple[int, str]]:
        return sorted((shard.index, shard.state) for shard in self.runtime.shards)

    # What the runtime asks of the replica manager, and tells its listener.

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        partition = (
            self.hosted.get(index) if topic_id == TOPIC_ID else self.others.get(TopicIdPartition(topic_id, index))
        )
        if partition is None:
            raise NotLeaderOrFollower()
        return partition

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        self.heard.append((key, result.wake))

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        if state == "standby":
            self.ended.append(shard.partition)


@contextlib.asynccontextmanager
async def running(*, with_topic: bool = True) -> AsyncIterator[Broker]:
    broker = Broker()
    broker.runtime.start()
    if with_topic:
        broker.create_topic()
    await broker.pass_time()
    yield broker
    broker.disk.release()
    for runtime in broker.runtimes:
        await runtime.close()
    await broker.store.close()
