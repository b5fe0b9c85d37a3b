"""Queues of one broker at the bench, in virtual time; the tests are in the files beside.

The partition and its log are real, on a simulated disk, and so is what decides. The state is kept by a `Keeper`, which
does what the coordinator of queues does, and fails when a test says so.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace, TracebackType
from typing import Any, Self, cast

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.queues.dead_letter_topics import DeadLetterTarget, DeadLetterTopics
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.responses import AcquiredPart, Limits, ResponseBuilder
from logcluster.broker.queues.sessions import Connection, HeldRange, OpenSession
from logcluster.broker.replication.partition import Partition
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.group_config import dead_letter_topic
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import PartitionRecord, TopicRecord
from logcluster.core.queues.deliveries import Refusal, Settlement
from logcluster.model.caller import NOBODY
from logcluster.model.errors import (
    FencedQueueState,
    LogClusterError,
    NotLeaderOrFollower,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.queues import QueuePartitionKey, QueuePolicy, QueueProgress, QueueStateChange, StoredQueue
from logcluster.model.transactions import TransactionIdentity
from logcluster.record.batch import decode_records, iterate_headers
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb
from logcluster_sim.clock import SimulatedClock
from support.broker.coordinator_bench import TOPIC_ID, GatedDisk, Roles, make_partition

TOPIC = "jobs"
MIB = 1 << 20


class Keeper:
    """The state of queues, as `QueueStates` keeps it.

    Attributes:
        failures: raised by the next writes, one each; an indefinite one after the write was carried out.
        gate: closed: writes take until it is opened.
    """

    def __init__(self) -> None:
        self.kept: dict[QueuePartitionKey, tuple[int, int, QueueProgress | None, dict[int, Any]]] = {}
        self.failures: list[LogClusterError] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.writes: list[QueueStateChange] = []
        self.writing: dict[QueuePartitionKey, None] = {}

    async def read(self, queue: QueuePartitionKey, leader_epoch: int, *, timeout_ms: int) -> StoredQueue:
        await asyncio.sleep(0.001)
        epoch, version, progress, records = self.kept.get(queue, (0, 0, None, {}))
        if epoch > leader_epoch:
            raise FencedQueueState
        self.kept[queue] = (leader_epoch, version + 1, progress, records)
        return StoredQueue(version=version + 1, progress=progress, records=tuple(records.values()))

    async def write(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, change: QueueStateChange, *, timeout_ms: int
    ) -> None:
        assert queue not in self.writing, "one write at a time"
        self.writing[queue] = None
        try:
            await asyncio.sleep(0.001)
            await self.gate.wait()
        finally:
            del self.writing[queue]
        failure = self.failures.pop(0) if self.failures else None
        if failure is None or not failure.definite:
            epoch, before, _, records = self.kept.get(queue, (0, 0, None, {}))
            if epoch != leader_epoch or version != before + 1:
                raise FencedQueueState
            records = {**records, **{record.offset: record for record in change.records}}
            for offset in change.removed_offsets:
                records.pop(offset, None)
            self.kept[queue] = (epoch, version, change.progress, records)
            self.writes.append(change)
        if failure is not None:
            raise failure

    def check_available(self, queue: QueuePartitionKey) -> None:
        pass

    async def groups_of(self, topic_id: TopicId, partition: int, *, timeout_ms: int) -> list[str]:
        return [queue.group for queue in self.kept if queue[1:] == (topic_id, partition)]

    async def progress_of(self, queue: QueuePartitionKey, *, timeout_ms: int) -> QueueProgress | None:
        await asyncio.sleep(0.001)
        return self.kept[queue][2] if queue in self.kept else None


LETTERS_ID = TopicId(b"L" * 16)


class Letters:
    """The dead letters of all groups: a real partition, so that it takes every batch once.

    Attributes:
        failures: raised by the next sends, one each; an indefinite one after the batch was appended.
    """

    def __init__(self, clock: SimulatedClock) -> None:
        self.sender = self.ids = self
        self.access = Access()
        self._clock = clock
        self._taken = 100
        self.failures: list[LogClusterError] = []
        self.size_bytes_max = MIB
        self.topic_id = LETTERS_ID
        self.sent: list[bytes] = []
        self.names: list[str] = []
        self._make()

    def _make(self) -> None:
        self.partition = make_partition(self._clock, topic="letters", topic_id=self.topic_id)
        self.roles = Roles(self.partition)
        self.roles.lead(1)

    def delete(self) -> None:
        """The topic is deleted, and made anew by who looks for it."""
        self.topic_id = TopicId(bytes([self.topic_id[0] + 1]) * 16)
        self._make()

    async def take(self) -> int:
        self._taken += 1
        return self._taken

    def is_deleted(self, topic: str, topic_id: TopicId) -> bool:
        return topic_id != self.topic_id

    def name_for(self, group: str, policy: QueuePolicy, source_topic: str) -> str:
        return dead_letter_topic(group, policy)

    async def find(self, topic: str, origin: TopicPartition, group: str, queue_author: str) -> DeadLetterTarget:
        self.names.append(topic)
        return DeadLetterTarget(topic, self.topic_id, 0, self.size_bytes_max)

    def known_target(self, topic: str, origin_partition: int) -> DeadLetterTarget:
        return DeadLetterTarget(topic, self.topic_id, 0, self.size_bytes_max)

    async def send(self, topic: str, topic_id: TopicId, partition: int, batch: bytes, *, timeout_ms: int) -> int:
        await asyncio.sleep(0.001)
        failure = self.failures.pop(0) if self.failures else None
        if failure is None or not failure.definite:
            if topic_id != self.topic_id:
                raise UnknownTopicId
            self.sent.append(batch)
            self.partition.require_leader().append(batch, next(iterate_headers(batch))[1], acks_all=True)
            self.roles.commit()
        if failure is not None:
            raise failure
        return 0

    def read(self) -> list[Any]:
        """Every letter."""
        data = self.partition.log.read(0, size_bytes_max=64 * MIB, end_offset=self.partition.log.log_end_offset).data
        return [
            record
            for position, header in iterate_headers(data)
            for record in decode_records(data[position : position + header.size_bytes])
        ]


class TransactionCoordinator:
    """Adds queues to transactions.

    Attributes:
        asked: what it has answered, or is about to.
        gate: closed: answers take until it is opened.
    """

    def __init__(self) -> None:
        self.asked: list[tuple[TransactionIdentity, Sequence[QueuePartitionKey]]] = []
        self.refusal: LogClusterError | None = None
        self.gate = asyncio.Event()
        self.gate.set()

    async def __call__(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        assert not partitions and not groups and timeout_ms > 0 and not is_announced
        self.asked.append((transaction, queues))
        await self.gate.wait()
        if self.refusal is not None:
            raise self.refusal
        return 0


class QueueBroker:
    """Broker 1, which leads `jobs`; most tests need only its first partition. Use as a block."""

    def __init__(self, keeper: Keeper | None = None, *, partitions: int = 1, **policy: Any) -> None:
        self.clock = SimulatedClock(asyncio.get_running_loop())
        self.letters = Letters(self.clock)
        self.keeper = keeper or Keeper()
        self.coordinator = TransactionCoordinator()
        self.disk = GatedDisk()
        self.partition: Partition = make_partition(self.clock, topic=TOPIC)
        self.roles = Roles(self.partition)
        others = [make_partition(self.clock, topic=TOPIC, index=index) for index in range(1, partitions)]
        self.others = {partition.index: (partition, Roles(partition)) for partition in others}
        self.policy = QueuePolicy(**policy)
        self.epoch = 0
        self.image: MetadataImage = EMPTY
        self.turns = LoopBudget()
        self.connections: dict[str, Connection] = {}
        self.queues = self.build()
        self.lead()

    def build(self) -> LocalQueues:
        finder: Any = SimpleNamespace(partition=self._by_name, partition_by_id=self._by_id)
        return LocalQueues(
            finder,
            broker_id=1,
            image=lambda: self.image,
            policy_of=lambda _group: self.policy,
            states=self.keeper,
            channels=cast(Channels, None),
            clock=self.clock,
            disk=self.disk,
            random=lambda: 0.5,
            letters=cast(DeadLetterTopics, self.letters),
            add_to_transaction=self.coordinator,
            turns=self.turns,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.disk.release()
        self.keeper.gate.set()
        await self.queues.close()

    # -- cluster ---------------------------------------------------------------------------------------------------

    def _by_id(self, topic_id: TopicId, index: int) -> Partition:
        if topic_id != TOPIC_ID:
            raise NotLeaderOrFollower
        return self._by_name(TOPIC, index)

    def _by_name(self, topic: str, index: int) -> Partition:
        if topic != TOPIC or not 0 <= index <= len(self.others):
            raise UnknownTopicOrPartition
        return self.others[index][0] if index else self.partition

    def lead(self, leader_id: int = 1, *, is_known: bool = True) -> None:
        """Another leader epoch begins; `is_known`: the metadata say so already."""
        self.epoch += 1
        for roles in (self.roles, *[roles for _, roles in self.others.values()]):
            if leader_id == 1:
                roles.lead(self.epoch)
                roles.commit()
            else:
                roles.follow(self.epoch)
        if is_known:
            self.learn(leader_id)

    def add_partition(self) -> int:
        """The topic gets one more partition; returns its number."""
        index = 1 + len(self.others)
        partition = make_partition(self.clock, topic=TOPIC, index=index)
        roles = Roles(partition)
        self.others[index] = (partition, roles)
        roles.lead(self.epoch)
        roles.commit()
        self.learn(1)
        return index

    def learn(self, leader_id: int) -> None:
        """The metadata tell who leads."""
        registrations = [
            PartitionRecord(
                topic_id=TOPIC_ID,
                partition=index,
                replicas=(1, 2),
                in_sync_replicas=(1, 2),
                leader_id=leader_id,
                leader_epoch=self.epoch,
                partition_epoch=self.epoch,
            )
            for index in range(1 + len(self.others))
        ]
        records = [TopicRecord(name=TOPIC, topic_id=TOPIC_ID), *registrations]
        image, delta = EMPTY.apply(records, offset=self.epoch, term=1)
        self.image = image = replace(image, feature_level=FEATURE_LEVEL_MAX)
        self.queues.on_metadata(image, delta)

    def produce(
        self,
        *values: bytes,
        keys: Sequence[bytes | None] = (),
        compression: Compression = Compression.NONE,
        is_committed: bool = True,
        partition: int = 0,
    ) -> int:
        """Write a batch; returns its first offset."""
        led, roles = self.others[partition] if partition else (self.partition, self.roles)
        base = led.log.log_end_offset
        names = keys or [None] * len(values)
        batch = build_batch(
            [(5_000 + number, key, value, []) for number, (key, value) in enumerate(zip(names, values, strict=True))],
            compression=compression,
        )
        header = next(iterate_headers(batch))[1]
        led.require_leader().append(batch, header, acks_all=True)
        if is_committed:
            roles.commit()
        return base

    async def pass_time(self, delay_ms: int = 10) -> None:
        await self.clock.sleep_ms(delay_ms)

    @property
    def queue_count(self) -> int:
        """Queues that live in the partition."""
        return sum(isinstance(machine, QueuePartitionDriver) for machine in self.partition.require_leader().machines)

    # -- workers ---------------------------------------------------------------------------------------------------

    async def join(
        self, session_id: str = "w1", *, group: str = "g", order: Any = "none", held: Sequence[HeldRange] | None = None
    ) -> Connection:
        """A worker opens its stream."""
        request = OpenSession(
            group=group,
            topics=(TOPIC,),
            session_id=session_id,
            order=order,
            held={} if held is None else {TopicIdPartition(TOPIC_ID, 0): held},
        )
        connection = self.connections[session_id] = self.queues.open_session(request, NOBODY)
        await self.pass_time()
        return connection

    async def take(
        self,
        session_id: str = "w1",
        count_max: int = 100,
        *,
        group: str = "g",
        wait_ms: int = 0,
        size_bytes_max: int = MIB,
        as_records: bool = False,
    ) -> list[AcquiredPart]:
        """What a worker gets when it asks."""
        taken = await self.queues.acquire(
            group, session_id, count_max=count_max, size_bytes_max=size_bytes_max, wait_ms=wait_ms
        )
        maker = ResponseBuilder(Unpacker(disk=self.disk, turns=self.turns))
        return await maker.make(session_id, taken, Limits(size_bytes_max, MIB, as_records))

    async def values(self, session_id: str = "w1", count_max: int = 100, **options: Any) -> list[bytes | None]:
        """As `take`: the records' values."""
        return [value for part in await self.take(session_id, count_max, **options) for value in values_of(part)]

    async def settle(
        self,
        session_id: str,
        first_offset: int,
        last_offset: int | None = None,
        *,
        group: str = "g",
        kind: Any = "accept",
        delivery_count: int = 1,
        **options: Any,
    ) -> list[Refusal]:
        last_offset = first_offset if last_offset is None else last_offset
        settlement = Settlement(range(first_offset, last_offset + 1), delivery_count, kind, **options)
        item = pb.PartitionSettlements(topic=TOPIC, partition=0)
        told: asyncio.Future[list[Refusal]] = asyncio.get_running_loop().create_future()

        def notify(refused: list[Refusal], error: LogClusterError | None) -> None:
            if error is None:
                told.set_result(refused)
            else:
                told.set_exception(error)

        self.queues.settle(group, session_id, item, [settlement], notify)
        return await told


def values_of(part: AcquiredPart) -> list[bytes | None]:
    """Of all records in a part of an answer."""
    if part.records:
        return [record.value for record in part.records]
    return values_of_batches(part.batches)


def values_of_batches(data: bytes) -> list[bytes | None]:
    return [
        record.value
        for position, header in iterate_headers(data)
        for record in decode_records(data[position : position + header.size_bytes])
    ]
