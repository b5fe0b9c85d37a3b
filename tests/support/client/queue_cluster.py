"""Queues in memory, as docs/protocol/queues.md describes them, for tests of their client.

What is finished and how often something failed outlives a leader; what is in flight does not.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from logcluster.client.client import Client
from logcluster.model import errors
from logcluster.record.batch import DecodedRecord, decode_records, stamp
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb
from logcluster.wire.status import error_detail
from logcluster_sim.clock import SimulatedClock
from logcluster_sim.event_loop import SimulatedEventLoop
from support.client.fake_cluster import FakeCluster, ModelPartition, lost

ACCEPT, RELEASE = pb.SETTLEMENT_KIND_ACCEPT, pb.SETTLEMENT_KIND_RELEASE
REJECT, RENEW = pb.SETTLEMENT_KIND_REJECT, pb.SETTLEMENT_KIND_RENEW


@dataclass
class ModelRecord:
    """What a queue knows of a record."""

    state: str = "available"
    """Or "in flight", "accepted", "rejected"."""
    delivery_count: int = 0
    failure_count: int = 0
    returned_count: int = 0
    last_reason: str = ""
    session_id: str = ""
    locked_until_s: float = 0.0
    last_settlement: Any = None


@dataclass
class ModelSession:
    """A worker at one broker."""

    messages: asyncio.Queue[Any] = field(default_factory=asyncio.Queue)
    order: int = 0
    topics: tuple[str, ...] = ()


class QueueCluster(FakeCluster):
    """Brokers that lead partitions hand out their records; one group only."""

    def __init__(self, brokers: int = 3) -> None:
        super().__init__(brokers)
        self.lock_duration_ms = 30_000
        self.grace_ms = 20
        """From the end of a stream to the end of its session."""
        self.records: dict[tuple[str, int], dict[int, ModelRecord]] = {}
        self.sessions: dict[tuple[int, str], ModelSession] = {}
        self.opened: list[tuple[int, pb.OpenQueueSessionRequest]] = []
        self.settled: list[pb.SettleRecordsRequest] = []
        self.order = 0
        self.waits_until_s: dict[tuple[str, int], float] = {}
        """So long a new leader hands nothing out, unless the session that was there has come."""

    def client(self, **options: Any) -> Client:
        client = super().client(**options)
        loop = asyncio._get_running_loop()
        if isinstance(loop, SimulatedEventLoop):
            client._clock = SimulatedClock(loop)
        return client

    def fill(self, topic: str, partition: int, values: list[bytes]) -> None:
        self.topics[topic][partition].append(
            build_batch([(1, b"k%d" % (index % 7), value, []) for index, value in enumerate(values)])
        )

    def states(self, topic: str) -> list[str]:
        """Of every record, partition by partition."""
        return [
            self.record(topic, index, offset).state
            for index, model in enumerate(self.topics[topic])
            for offset in range(model.end_offset)
        ]

    def record(self, topic: str, partition: int, offset: int) -> ModelRecord:
        return self.records.setdefault((topic, partition), {}).setdefault(offset, ModelRecord())

    def elect(self, topic: str, partition: int, leader_id: int | None) -> None:
        super().elect(topic, partition, leader_id)
        self.waits_until_s[topic, partition] = self._now_s() + 1
        for record in self.records.get((topic, partition), {}).values():
            if record.state == "in flight":
                record.state = "available"

    def kill(self, broker_id: int) -> None:
        super().kill(broker_id)
        for (of_broker, session_id), session in list(self.sessions.items()):
            if of_broker == broker_id:
                session.messages.put_nowait(lost())
                del self.sessions[of_broker, session_id]
        for topic, partitions in self.topics.items():
            for index, model in enumerate(partitions):
                if model.leader_id == broker_id:
                    self.elect(topic, index, next(other for other, is_alive in self.alive.items() if is_alive))

    def tell(self, broker_id: int, **changes: Any) -> None:
        """Say something on the streams of a broker."""
        for (of_broker, _), session in self.sessions.items():
            if of_broker == broker_id:
                session.messages.put_nowait(
                    pb.OpenQueueSessionResponse(lock_duration_ms=self.lock_duration_ms, **changes)
                )

    # What brokers answer.

    async def _OpenQueueSession(self, broker_id: int, request: Any) -> AsyncIterator[Any]:
        for topic in request.topics:
            if topic not in self.topics:
                raise errors.UnknownTopicOrPartition()
        if self.order not in {0, request.order}:
            raise errors.InconsistentQueueOrder()
        self.opened.append((broker_id, request))
        session = self.sessions[broker_id, request.session_id] = ModelSession(
            order=request.order, topics=tuple(request.topics)
        )
        for held in request.held:
            self._claim(request.session_id, held)
        try:
            yield pb.OpenQueueSessionResponse(lock_duration_ms=self.lock_duration_ms)
            while True:
                message = await session.messages.get()
                if isinstance(message, BaseException):
                    raise message
                yield message
        finally:
            loop = asyncio.get_running_loop()
            loop.call_later(self.grace_ms / 1000, self._stream_ended, broker_id, request.session_id, session)

    def _claim(self, session_id: str, held: Any) -> None:
        """Give a session what it has of a partition, and take the rest back."""
        self.waits_until_s.pop((held.topic, held.partition), None)
        offsets = {offset for part in held.ranges for offset in range(part.first_offset, part.last_offset + 1)}
        for offset, record in self.records.get((held.topic, held.partition), {}).items():
            if offset in offsets and record.state == "available":
                record.state, record.session_id = "in flight", session_id
                record.locked_until_s = self._now_s() + self.lock_duration_ms / 1000
            elif offset not in offsets and record.state == "in flight" and record.session_id == session_id:
                record.state = "available"
                record.returned_count += 1

    def _stream_ended(self, broker_id: int, session_id: str, session: ModelSession) -> None:
        if self.sessions.get((broker_id, session_id)) is session:
            del self.sessions[broker_id, session_id]
            for record in self._held(broker_id, session_id):
                record.state = "available"
                record.failure_count += 1
                record.last_reason = "the worker was lost"

    def _held(self, broker_id: int, session_id: str) -> list[ModelRecord]:
        return [
            record
            for (topic, partition), records in self.records.items()
            if self.topics[topic][partition].leader_id == broker_id
            for record in records.values()
            if record.state == "in flight" and record.session_id == session_id
        ]

    @staticmethod
    def _now_s() -> float:
        return asyncio.get_running_loop().time()

    def _expire(self) -> None:
        for records in self.records.values():
            for record in records.values():
                if record.state == "in flight" and record.locked_until_s <= self._now_s():
                    record.state = "available"
                    record.failure_count += 1
                    record.last_reason = "the lock ran out"

    async def _AcquireRecords(self, broker_id: int, request: Any) -> Any:
        deadline_s = self._now_s() + request.max_wait_ms / 1000
        while True:
            session = self.sessions.get((broker_id, request.session_id))
            if session is None:
                raise errors.QueueSessionNotFound()
            self._expire()
            response = pb.AcquireRecordsResponse()
            left = request.max_records
            for topic in session.topics:
                for index, model in enumerate(self.topics.get(topic, ())):
                    is_ready = self.waits_until_s.get((topic, index), 0) <= self._now_s()
                    if model.leader_id == broker_id and left and is_ready:
                        left -= self._acquire(topic, index, model, left, request.session_id, response)
            if response.partitions or self._now_s() >= deadline_s:
                return response
            await asyncio.sleep(0.002)

    def _acquire(
        self, topic: str, index: int, model: ModelPartition, count: int, session_id: str, response: Any
    ) -> int:
        free = [offset for offset in range(model.end_offset) if self.record(topic, index, offset).state == "available"]
        if not free[:count]:
            return 0
        stored = {record.offset: record for batch in model.batches for record in decode_records(batch)}
        answer = response.partitions.add(topic=topic, topic_id=self.topic_ids[topic], partition=index)
        answer.leader_epoch = model.leader_epoch
        for offset in free[:count]:
            record = self.record(topic, index, offset)
            record.state, record.session_id = "in flight", session_id
            record.locked_until_s = self._now_s() + self.lock_duration_ms / 1000
            record.delivery_count += 1
            answer.batches += one_record(stored[offset])
            answer.deliveries.add(
                first_offset=offset,
                last_offset=offset,
                delivery_count=record.delivery_count,
                failure_count=record.failure_count,
                last_reason=record.last_reason,
            )
        return len(free[:count])

    def _SettleRecords(self, broker_id: int, request: Any) -> Any:
        self._expire()
        self.settled.append(request)
        response = pb.SettleRecordsResponse()
        for item in request.partitions:
            result = response.partitions.add()
            if self.topics[item.topic][item.partition].leader_id != broker_id:
                result.error.CopyFrom(error_detail(errors.NotLeaderOrFollower()))
                continue
            result.leader_epoch = self.topics[item.topic][item.partition].leader_epoch
            for settlement in item.settlements:
                for offset in offsets_of(settlement):
                    record = self.record(item.topic, item.partition, offset)
                    if not self._settle(record, settlement, request.session_id):
                        refused = result.refused.add(first_offset=offset, last_offset=offset)
                        refused.error.CopyFrom(error_detail(errors.InvalidRecordState()))
        if request.end_session:
            for record in self._held(broker_id, request.session_id):
                record.state = "available"
                record.returned_count += 1
            self.sessions.pop((broker_id, request.session_id), None)
        return response

    def _settle(self, record: ModelRecord, settlement: Any, session_id: str) -> bool:
        """Settle; False: it cannot be, any more."""
        kind = settlement.kind
        if record.state in {"accepted", "rejected"}:
            return record.state == {ACCEPT: "accepted", REJECT: "rejected"}.get(kind)
        is_latest = settlement.delivery_count == record.delivery_count
        if record.state == "available":
            if kind == ACCEPT:
                record.state = "accepted"
                return True
            return kind == RELEASE and is_latest
        if record.session_id != session_id or not is_latest:
            return False
        record.last_settlement = settlement
        if kind == RENEW:
            record.locked_until_s = self._now_s() + self.lock_duration_ms / 1000
        elif kind == RELEASE:
            record.state = "available"
            record.returned_count += settlement.returned
            record.failure_count += not settlement.returned
            record.last_reason = record.last_reason if settlement.returned else settlement.reason
        else:
            record.state = "accepted" if kind == ACCEPT else "rejected"
        return True


def offsets_of(settlement: Any) -> Sequence[int]:
    """Which records a settlement is about."""
    return settlement.offsets or range(settlement.first_offset, settlement.last_offset + 1)


def one_record(record: DecodedRecord) -> bytes:
    """A batch with one record that keeps its offset."""
    batch = build_batch([(record.timestamp, record.key, record.value, record.headers)], compression=Compression.NONE)
    return stamp(batch, base_offset=record.offset, leader_epoch=0)
