"""A transactional id at the bench: what its coordinator decides is appended and replayed at once, as if committed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.coordinators.transactions.records import ProducerKey, TransactionRecord
from logcluster.core.coordinators.transactions.requests import InitResult, InitTransactions, TransactionSettings
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.wire.transaction_records import TransactionRecordCodec

Answer = TypeVar("Answer")
SETTINGS = TransactionSettings(timeout_ms=1_000, timeout_ms_max=10_000, id_expiration_ms=100_000)
CODEC = TransactionRecordCodec()
NAME = "payments"


def parts(*indexes: int, topic: str = "orders") -> tuple[TopicIdPartition, ...]:
    return tuple(TopicIdPartition(TopicId(topic.encode().ljust(16)), index) for index in indexes)


class Bench:
    """One id; the clocks stand unless a test moves them."""

    def __init__(self, settings: TransactionSettings = SETTINGS) -> None:
        self.coordinator = TransactionCoordinator(settings)
        self.entity = self.coordinator.new_entity(NAME)
        self.now_ms = 1_000
        self.wall_ms = 1_000_000
        self.store: dict[bytes, bytes] = {}
        self.batches: list[tuple[TransactionRecord, ...]] = []
        self.next_producer_id = 7

    def pass_time(self, delay_ms: int) -> None:
        self.now_ms += delay_ms
        self.wall_ms += delay_ms

    def accept(self, result: Result[TransactionRecord, Answer]) -> Answer:
        """Append, replay, and check that the id holds what it must."""
        for record in result.records:
            self.entity.replay(record)
            key, value = CODEC.encode(record)
            if value is None:
                self.store.pop(key, None)
            else:
                self.store[key] = value
        if result.records:
            self.batches.append(result.records)
        if result.on_appended is not None:
            result.on_appended()
        self.entity.check()
        return result.response

    def load(self) -> None:
        """Another broker leads the shard now, and reads the id out of its store."""
        self.entity = self.coordinator.new_entity(NAME)
        for key, value in sorted(self.store.items()):
            record = CODEC.decode(key, value)
            assert record is not None
            self.entity.replay(record)
        self.entity.on_loaded(self.now_ms)
        self.entity.check()

    def init_once(self, instance: str, new_producer_id: int | None = None, **fields: object) -> InitResult:
        request = InitTransactions(NAME, **{"timeout_ms": 0, "instance_id": instance, **fields})  # type: ignore[arg-type]
        self.coordinator.check_init(request)
        return self.accept(self.coordinator.init(self.entity, request, new_producer_id, self.now_ms, self.wall_ms))

    def init(self, instance: str = "a", **fields: object) -> TransactionIdentity:
        """As the host does: with another producer id when one is needed."""
        result = self.init_once(instance, **fields)
        if result.producer is None:
            result = self.init_once(instance, self.new_id(), **fields)
        assert result.producer is not None
        return TransactionIdentity(NAME, *result.producer)

    def new_id(self) -> int:
        self.next_producer_id += 1
        return self.next_producer_id

    def add(
        self,
        transaction: TransactionIdentity,
        *indexes: int,
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
    ) -> int:
        now = self.now_ms, self.wall_ms
        return self.accept(self.coordinator.add(self.entity, transaction, parts(*indexes), groups, queues, *now))

    def end(
        self,
        transaction: TransactionIdentity,
        outcome: Outcome = "commit",
        new_producer_id: int | None = None,
        **kind: bool,
    ) -> TransactionIdentity:
        now = self.now_ms, self.wall_ms
        result = self.coordinator.end(self.entity, transaction, outcome, new_producer_id, *now, **kind)
        return TransactionIdentity(NAME, *self.accept(result))

    def verify(self, transaction: TransactionIdentity, *indexes: int, groups: Sequence[str] = ()) -> int:
        """The number of the transaction that these were announced for."""
        now = self.now_ms, self.wall_ms
        return self.accept(self.coordinator.verify(self.entity, transaction, parts(*indexes), groups, *now))

    def abort(self, producer_epoch: int | None = None) -> None:
        self.accept(self.coordinator.abort(self.entity, producer_epoch, self.now_ms, self.wall_ms))

    def tell(self) -> None:
        """Every participant knows how the last transaction ended."""
        assert self.entity.open is not None
        producer: ProducerKey = self.entity.open.producer
        self.entity.on_notified(producer, self.now_ms)

    def expire(self) -> None:
        """What the runtime does when a deadline has come."""
        deadline_ms = self.entity.next_deadline_ms()
        if deadline_ms is not None and deadline_ms <= self.now_ms:
            self.accept(self.coordinator.expire(self.entity, self.now_ms, self.wall_ms))

    def sweep(self) -> bool:
        return self.accept(self.coordinator.forget_unused(self.entity, self.now_ms, self.wall_ms))

    @property
    def state(self) -> str:
        listing = self.coordinator.listing(self.entity, self.now_ms, self.wall_ms).response
        return "" if listing is None else listing.state
