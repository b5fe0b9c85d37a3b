"""One broker that leads a partition with a follower, as its clients and a coordinator see it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from logcluster.broker.replication.following import Following
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.producer_recovery import load_producers
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.markers import MarkerHandler
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import IncomingBatch, Position
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.refused_batches import StoredBatches
from logcluster.broker.requests.transactional_batches import TransactionJoiner
from logcluster.client.fetching.chunk import Chunk
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.caller import NOBODY
from logcluster.model.errors import LogClusterError, UnknownTopicId
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.node.services.transaction_participant_service import TransactionParticipantServicer
from logcluster.protocols.grpc.data.service import DataServicer
from logcluster.record.builder import build_batch
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.recovery import RecoveryContext
from logcluster.storage.tail_cache import TailCache
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as internal_pb
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, transactions_pb2 as transactions_pb
from support.broker.partitions import FakeStream

TOPIC_ID = TopicId(b"t" * 16)
CONTEXT: Any = SimpleNamespace(caller=NOBODY, time_remaining=lambda: 30.0)
OUTCOMES = {
    "commit": transactions_pb.TRANSACTION_OUTCOME_COMMIT,
    "abort": transactions_pb.TRANSACTION_OUTCOME_ABORT,
}


class Clock:
    """Stands still."""

    up_ms = 1_000

    def now_ms(self) -> int:
        return 1_790_000_000_000

    def monotonic_ms(self) -> int:
        return self.up_ms


class Coordinator:
    """Says yes, unless told otherwise; remembers what it was asked."""

    def __init__(self) -> None:
        self.asked: list[tuple[TransactionIdentity, int]] = []
        self.refusal: LogClusterError | None = None
        self.number = 0
        self.gate = asyncio.Event()
        self.gate.set()

    async def __call__(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        assert partitions == (TopicIdPartition(TOPIC_ID, 0),) and not groups
        self.asked.append((transaction, timeout_ms))
        await self.gate.wait()
        if self.refusal is not None:
            raise self.refusal
        return self.number


class Broker:
    """See the top of the file; `replicate` lets the follower catch up, which commits what is there."""

    def __init__(self, *, segment_bytes: int = 1 << 20, is_replicated: bool = True, **config: str) -> None:
        self.clock: Any = Clock()
        self.disk = SimulatedDisk()
        self.disk.make_dir("/logs")
        self.config = LogConfig(segment_bytes=segment_bytes, tail_cache_bytes_max=1 << 20)
        self.overrides = {"flush.mode": "async"} | {key.replace("_", "."): value for key, value in config.items()}
        self.is_replicated = is_replicated
        """Whether the follower is always caught up."""
        self.leader_epoch = 0
        self.coordinator = Coordinator()
        self.partition = self._open(ProducerStates())
        self.lead()
        finder: Any = SimpleNamespace(partition=lambda *_: self.partition, partition_by_id=self._by_id)
        common: Any = {"clock": self.clock, "disk": InlineDisk(), "turns": LoopBudget()}
        joiner = TransactionJoiner(self.coordinator, clock=self.clock)
        self.produce_handler = ProduceHandler(finder, image=lambda: EMPTY, joiner=joiner, **common, access=Access())
        self.data = DataServicer(
            produce=self.produce_handler,
            fetch=FetchHandler(finder, **common, access=Access()),
            offsets=OffsetRequests(finder, disk=InlineDisk(), access=Access(), confirm=AsyncMock()),
            producer_ids=ProducerIdRequests(finder, access=Access()),
            turns=common["turns"],
        )
        others: Any = None
        self.participant = TransactionParticipantServicer(
            batches=StoredBatches(finder, disk=InlineDisk()),
            markers=MarkerHandler(finder, clock=self.clock),
            offsets=others,
            queues=others,
        )

    def _by_id(self, topic_id: TopicId, index: int) -> Partition:
        if (topic_id, index) != (TOPIC_ID, 0):
            raise UnknownTopicId(topic_id=topic_id.hex())
        return self.partition

    # -- host ------------------------------------------------------------------------------------------------------

    def mark_dirty(self, partition: Partition) -> None:
        pass

    def request_isr_change(self, leadership: Leadership) -> None:
        pass

    def watch_waiters(self, leadership: Leadership) -> None:
        pass

    # -- partition -------------------------------------------------------------------------------------------------

    def _open(self, producers: ProducerStates) -> Partition:
        log = PartitionLog.open(
            self.disk,
            "/logs",
            PartitionMetadata(TopicPartition("orders", 0), TOPIC_ID),
            context=RecoveryContext(),
            config=self.config,
            tail_cache=TailCache(),
        )
        load_producers(log, producers, now_ms=0)
        return Partition(log, TopicConfig.from_overrides(self.overrides), producers, self)

    def registration(self, leader_id: int) -> PartitionRegistration:
        return PartitionRegistration(
            topic_id=TOPIC_ID,
            partition=0,
            replicas=(1, 2),
            in_sync_replicas=(1, 2),
            eligible_leader_replicas=(),
            last_known_leaders=(),
            leader_id=leader_id,
            leader_epoch=self.leader_epoch,
            partition_epoch=self.leader_epoch,
            is_recovering=False,
        )

    def lead(self) -> Leadership:
        self.leader_epoch += 1
        settings = LeaderSettings(
            local_broker_id=1,
            local_broker_epoch=1,
            min_in_sync_replicas=2,
            replica_lag_time_ms_max=1_000,
            active_broker_epochs={1: 1, 2: 1},
        )
        leadership = self.partition.lead(self.registration(1), settings)
        self.replicate()
        return leadership

    def follow(self) -> Following:
        self.leader_epoch += 1
        stream: Any = FakeStream()
        return self.partition.follow(self.registration(2), stream)

    def restart(self) -> None:
        """The process ends as by a kill, and another one opens the log."""
        self.partition.clear_role()
        self.partition.log.close(clean=False)
        self.partition = self._open(ProducerStates())

    def replicate(self) -> None:
        end = self.partition.log.log_end_offset
        self.partition.require_leader().on_replica_report(
            2, broker_epoch=1, reported_offset=end, log_end_offset=end, log_start_offset=0
        )

    # -- clients ---------------------------------------------------------------------------------------------------

    async def produce(
        self,
        *values: bytes,
        key: bytes = b"k",
        producer: tuple[int, int, int] = (-1, -1, -1),
        is_transactional: bool = False,
        transactional_id: str | None = None,
        acks: Any = pb.ACKS_ALL,
    ) -> pb.PartitionAck:
        """Send one batch of a producer (id, epoch, sequence)."""
        batch = build_batch(
            [(5_000 + number, key, value, []) for number, value in enumerate(values)],
            producer_id=producer[0],
            producer_epoch=producer[1],
            base_sequence=producer[2],
            is_transactional=is_transactional,
        )
        named = ("t1" if is_transactional else "") if transactional_id is None else transactional_id
        request = pb.ProduceRequest(
            acks=acks,
            partitions=[pb.PartitionProduce(topic="orders", partition=0, batch=batch)],
            transactional_id=named,
        )
        sent = asyncio.ensure_future(self.data.Produce(request, CONTEXT))
        if self.is_replicated:
            while not sent.done() and self.coordinator.gate.is_set():
                await asyncio.sleep(0)
                self.replicate()
        return (await sent).partitions[0]

    async def send(self, *values: bytes, producer: tuple[int, int, int], key: bytes = b"k") -> int:
        """Send one batch of a transaction; returns its offset."""
        ack = await self.produce(*values, key=key, producer=producer, is_transactional=True)
        assert not ack.error.code, ack.error
        return ack.base_offset

    async def send_announced(
        self, value: bytes, producer: tuple[int, int, int]
    ) -> tuple[Position, LogClusterError | None]:
        """Send a batch as Kafka's older clients do, which have told the coordinator of the partition before."""
        errors: dict[IncomingBatch, LogClusterError] = {}
        ended = asyncio.Event()
        call = self.produce_handler.open(
            NOBODY,
            errors.__setitem__,
            ended.set,
            acks_all=True,
            transactional_id="t1",
            is_announced=True,
        )
        producer_id, producer_epoch, base_sequence = producer
        batch = build_batch(
            [(5_000, b"k", value, [])],
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            base_sequence=base_sequence,
            is_transactional=True,
        )
        incoming = IncomingBatch("orders", 0, b"", batch)
        self.produce_handler.append(call, [incoming])
        call.end()
        while not ended.is_set():
            await asyncio.sleep(0)
            if self.is_replicated:
                self.replicate()
        return incoming.position, errors.get(incoming)

    async def fetch(
        self,
        offset: int = 0,
        *,
        size_bytes_max: int = 0,
        as_records: bool = False,
        wait_ms: int = 0,
        isolation: Any = pb.ISOLATION_READ_COMMITTED,
    ) -> pb.PartitionFetch:
        request = pb.FetchRequest(
            isolation=isolation,
            max_wait_ms=wait_ms,
            format=pb.FETCH_FORMAT_RECORDS if as_records else pb.FETCH_FORMAT_BATCHES,
            partitions=[pb.FetchPartition(topic="orders", fetch_offset=offset, max_bytes=size_bytes_max)],
        )
        return (await self.data.Fetch(request, CONTEXT)).partitions[0]

    async def read(self, offset: int = 0, *, size_bytes_max: int = 0, as_records: bool = False) -> list[bytes]:
        """All that a reader of committed records gets, as its client hands it out."""
        values: list[bytes] = []
        while True:
            answer = await self.fetch(offset, size_bytes_max=size_bytes_max, as_records=as_records)
            assert not answer.error.code, answer.error
            if answer.next_offset == offset:
                return values
            if as_records:
                values += [record.value for record in answer.records]
            else:
                values += decode(answer, offset)
            offset = answer.next_offset

    async def latest(self, *, isolation: Any = pb.ISOLATION_READ_COMMITTED, timestamp_ms: int | None = None) -> Any:
        asked = pb.ListOffsetsPartition(topic="orders", position=pb.OFFSET_POSITION_LATEST)
        if timestamp_ms is not None:
            asked = pb.ListOffsetsPartition(topic="orders", timestamp_ms=timestamp_ms)
        answer = await self.data.ListOffsets(pb.ListOffsetsRequest(isolation=isolation, partitions=[asked]), CONTEXT)
        found = answer.partitions[0]
        assert not found.error.code, found.error
        return found.offset if found.HasField("offset") else None

    # -- coordinator -----------------------------------------------------------------------------------------------

    async def end(
        self,
        outcome: Outcome,
        *,
        producer: tuple[int, int],
        coordinator_epoch: int = 3,
        continues: bool = False,
        number: int | None = None,
    ) -> Any:
        """Have a marker written for a transaction (producer id, epoch); returns the error, if any.

        With a number the producer keeps its epoch.
        """
        request = internal_pb.WriteMarkersRequest(
            markers=[
                internal_pb.TransactionMarker(
                    producer_id=producer[0],
                    producer_epoch=producer[1],
                    coordinator_epoch=coordinator_epoch,
                    outcome=OUTCOMES[outcome],
                    continues=continues,
                    number=number,
                    partitions=[transactions_pb.TransactionPartition(topic_id=TOPIC_ID, partition=0)],
                )
            ]
        )
        asked = asyncio.ensure_future(self.participant.WriteMarkers(request, CONTEXT))
        await asyncio.sleep(0)
        if self.is_replicated:
            self.replicate()
        ((error,),) = [result.errors for result in (await asked).markers]
        return error


def decode(answer: pb.PartitionFetch, offset: int) -> list[bytes]:
    """What the Python client makes of an answer."""
    state: Any = SimpleNamespace(topic="orders", partition=0, position=offset, end_offset=None, generation=0)
    aborted = [(item.producer_id, item.first_offset) for item in answer.aborted_transactions]
    chunk = Chunk(state, answer.batches, next_offset=answer.next_offset, aborted=aborted)
    values: list[bytes] = []
    while (found := chunk.next_batch()) is not None:
        columns, state.position = found
        values += [value or b"" for value in columns.values]
    return values
