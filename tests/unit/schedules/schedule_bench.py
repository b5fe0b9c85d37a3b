"""Brokers that keep scheduled records, in virtual time, and the partitions that these are for."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any

from support.broker.coordinator_bench import GatedDisk, Roles, make_partition

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.dispatcher import ScheduleDispatcher
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost, NamedPartition, NewSchedule
from logcluster.broker.coordinators.schedules.recurring_host import RecurringHost
from logcluster.broker.coordinators.schedules.stored import StoredTimelines
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.replication.partition import Partition
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.pools import Pools
from logcluster.core.coordinators.schedules.coordinator import ScheduleCoordinator
from logcluster.core.coordinators.schedules.records import schedule_key
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from logcluster.model.errors import LogClusterError, NotLeaderOrFollower
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import SCHEDULE_TOPIC
from logcluster.record.batch import decode_records, validate_batch
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.storage.kv_store import MemoryKeyValueStore
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.gen.logcluster.v1 import record_pb2
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster_sim.clock import SimulatedClock

TIMERS = TopicId(b"_" * 16)
JOBS = TopicId(b"j" * 16)


class Target:
    """Partitions that take each batch of a producer once, and note when its records came."""

    def __init__(self, clock: SimulatedClock) -> None:
        self.clock = clock
        self.errors: dict[int, LogClusterError] = {}
        """What sending to a partition raises now."""
        self.is_answer_lost = False
        self.came: dict[int, list[tuple[int, bytes | None]]] = {}
        self.timestamps: list[int] = []
        self.written: list[tuple[str, int, Any]] = []
        """Topic, partition and record, in the order of arrival."""
        self.sent_count = 0
        self._next: dict[tuple[int, int], int] = {}

    async def send(self, topic: str, topic_id: TopicId, partition: int, batch: bytes, *, timeout_ms: int) -> int:
        self.sent_count += 1
        await self.clock.sleep_ms(5)
        if partition in self.errors:
            raise self.errors[partition]
        header = validate_batch(batch, size_bytes_max=1 << 20)
        producer = (partition, header.producer_id)
        if header.base_sequence >= self._next.get(producer, 0):
            assert header.base_sequence == self._next.get(producer, 0), "a batch is missing"
            self._next[producer] = header.last_sequence + 1
            for record in decode_records(batch):
                self.came.setdefault(partition, []).append((self.clock.monotonic_ms(), record.value))
                self.written.append((topic, partition, record))
                self.timestamps.append(record.timestamp)
        if self.is_answer_lost:
            await self.clock.sleep_ms(10**9)
        return 0

    def values(self, partition: int = 0) -> list[bytes | None]:
        return [value for _, value in self.came.get(partition, [])]


class World:
    """One partition of `__timers`, which one broker after the other leads."""

    def __init__(self) -> None:
        self.clock = SimulatedClock(asyncio.get_running_loop())
        self.target = Target(self.clock)
        self.partition: Partition = make_partition(self.clock, topic=SCHEDULE_TOPIC, topic_id=TIMERS)
        self.partition.replica._on_dirty = lambda: self.mark_dirty(self.partition)
        self.roles = Roles(self.partition)
        self.leader_epoch = 0
        self.is_committing = True
        self.image: MetadataImage = EMPTY
        self.next_producer_id = 100
        self.broker: Broker | None = None
        self.learn(TopicRecord(name=SCHEDULE_TOPIC, topic_id=TIMERS), _place(TIMERS, 0))
        self.learn(TopicRecord(name="jobs", topic_id=JOBS), *(_place(JOBS, index) for index in range(3)))

    def learn(self, *records: MetadataRecord) -> None:
        self.image, delta = self.image.apply(records, offset=self.image.offset + 1, term=1)
        if self.broker is not None:
            self.broker.runtime.on_metadata(self.image, delta)

    def configure(self, **settings: str) -> None:
        self.learn(*(ConfigRecord(topic="jobs", key=key.replace("_", "."), value=v) for key, v in settings.items()))

    def delete_topic(self) -> None:
        self.learn(RemoveTopicRecord(topic_id=JOBS))

    async def take(self) -> int:
        self.next_producer_id += 1
        return self.next_producer_id

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        if (topic_id, index) != (TIMERS, 0):
            raise NotLeaderOrFollower()
        return self.partition

    def mark_dirty(self, partition: Partition) -> None:
        """The follower has what the leader appends a millisecond later."""
        asyncio.get_running_loop().call_later(0.001, self.commit)

    def commit(self) -> None:
        if self.is_committing:
            self.partition.replica.is_dirty = False
            self.roles.commit()

    async def lead(self, *, with_empty_store: bool = True) -> None:
        """Another process leads the shard from now on."""
        shards = None if self.broker is None or with_empty_store else self.broker.kv_store
        if self.broker is not None:
            await self.broker.close()
        self.leader_epoch += 1
        self.roles.lead(self.leader_epoch)
        self.commit()
        self.broker = Broker(self, shards or MemoryKeyValueStore())
        await self.clock.sleep_ms(20)

    # -- clients -----------------------------------------------------------------------------------------------------

    async def schedule(self, *records: tuple[int, bytes], partition: int = 0, **fields: object) -> list[bytes]:
        """Schedule values, each for so many milliseconds from now; the value is the id as well."""
        assert self.broker is not None
        schedules = []
        for delay_ms, value in records:
            time_ms = self.clock.now_ms() + delay_ms
            record = record_pb2.Record(value=value, **fields)  # type: ignore[arg-type]
            schedules.append((schedule_key(time_ms, value.rjust(16)[:16]), record))
        await self.again(schedules, partition=partition)
        self.schedules = schedules
        return [key for key, _ in schedules]

    async def again(self, schedules: Sequence[NewSchedule], partition: int = 0) -> None:
        assert self.broker is not None
        await self.broker.host.schedule(NamedPartition("jobs", partition), schedules, timeout_ms=5_000)

    async def cancel(self, *keys: bytes) -> list[bool]:
        assert self.broker is not None
        errors = await self.broker.host.cancel(NamedPartition("jobs", 0), keys, timeout_ms=5_000)
        return [error is None for error in errors]

    async def waiting(self, count_max: int = 1_000) -> tuple[list[bytes], int]:
        """What waits, read in pages, and how much that is."""
        assert self.broker is not None
        values: list[bytes] = []
        after = b""
        while True:
            listing = await self.broker.host.list_schedules(
                NamedPartition("jobs", 0), after, count_max=count_max, timeout_ms=5_000
            )
            if not listing.records:
                return values, listing.pending_count
            assert len(listing.records) <= count_max
            values += [record_pb2.Record.FromString(content).value for _, content in listing.records]
            after = listing.records[-1][0]


class Broker:
    """One process with the shard."""

    def __init__(self, world: World, kv_store: MemoryKeyValueStore) -> None:
        self.kv_store = kv_store
        disk = GatedDisk()
        self.store = StateStore(ShardStore(kv_store), broker_id=1, disk=disk)
        coordinator, codec = ScheduleCoordinator(), ScheduleRecordCodec()
        self.runtime = CoordinatorRuntime(
            coordinator, codec=codec, store=self.store, replicas=world, broker_id=1, clock=world.clock, disk=disk
        )
        self.scope = TaskScope("schedules")
        stored, turns = StoredTimelines(self.store, codec), LoopBudget()
        self.keeper = ScheduleDispatcher(
            coordinator,
            self.runtime,
            stored=stored,
            sender=world.target,
            ids=world,
            image=lambda: world.image,
            clock=world.clock,
            scope=self.scope,
            access=Access(),
            turns=turns,
        )
        self.host = LocalScheduleHost(
            coordinator,
            self.runtime,
            topic=None,  # type: ignore[arg-type]
            stored=stored,
            image=lambda: world.image,
            clock=world.clock,
        )
        self.recurring = RecurringHost(
            self.runtime,
            topic=None,  # type: ignore[arg-type]
            image=lambda: world.image,
            problem_of=self.keeper.problem_of,
            pools=Pools(world.clock, has_shares=lambda: False),
            turns=turns,
        )
        self.runtime.on_metadata(world.image, world.image.delta_since(EMPTY))
        self.runtime.start()
        self.scope.spawn(self.keeper.run(), name="keeper")
        self.scope.spawn(self.keeper.run_sweeps(), name="sweeps")

    def timeline(self, partition: int = 0):  # type: ignore[no-untyped-def]
        name = f"{JOBS.hex()}-{partition}"
        held = next(iter(self.runtime.shards)).held.get(name)
        return None if held is None else held.entity

    async def close(self) -> None:
        assert self.scope.failure is None
        await self.scope.close()
        await self.runtime.close()


def _place(topic_id: TopicId, index: int) -> PartitionRecord:
    return PartitionRecord(
        topic_id=topic_id, partition=index, replicas=(1, 2), in_sync_replicas=(1, 2), leader_id=1, leader_epoch=5
    )


@contextlib.asynccontextmanager
async def playing() -> AsyncIterator[World]:
    world = World()
    await world.lead()
    yield world
    assert world.broker is not None
    for shard in world.broker.runtime.shards:
        shard.check()
    await world.broker.close()
