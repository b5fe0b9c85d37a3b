"""The state of a queue at the bench: what its coordinator decides is appended and replayed at once, as if committed."""

from __future__ import annotations

from typing import Any, TypeVar

from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.queues.coordinator import QueueCoordinator
from logcluster.core.coordinators.queues.queue_state import QueueState, name_of
from logcluster.core.coordinators.queues.records import QueueRecord
from logcluster.model.ids import TopicId
from logcluster.model.queues import QueuePartitionKey, QueueProgress, QueueRecordState, QueueStateChange, StoredQueue
from logcluster.wire.queue_records import QueueRecordCodec

Answer = TypeVar("Answer")
CODEC = QueueRecordCodec()
NAME = name_of(QueuePartitionKey("workers", TopicId(b"o" * 16), 0))
RETENTION_MS = 10_000


def failed(*offsets: int, count: int = 1, reason: str = "") -> tuple[QueueRecordState, ...]:
    return tuple(QueueRecordState(offset=offset, failure_count=count, last_reason=reason) for offset in offsets)


def change(
    start_offset: int = 0, *records: QueueRecordState, removed: tuple[int, ...] = (), sessions: int = 0
) -> QueueStateChange:
    progress = QueueProgress(start_offset=start_offset, session_count=sessions)
    return QueueStateChange(progress=progress, records=records, removed_offsets=removed)


class Bench:
    """One queue; the wall clock stands unless a test moves it."""

    def __init__(self) -> None:
        self.coordinator = QueueCoordinator(retention_ms=RETENTION_MS)
        self.state = QueueState(NAME)
        self.wall_ms = 1_000_000
        self.store: dict[bytes, bytes] = {}
        self.batch: tuple[QueueRecord, ...] = ()

    def ask(self, handler: Any, *arguments: Any) -> Any:
        return self.accept(handler(self.state, *arguments, 0, self.wall_ms))

    def accept(self, result: Result[QueueRecord, Answer]) -> Answer:
        self.batch = result.records
        for record in result.records:
            self.state.replay(record)
            key, value = CODEC.encode(record)
            if value is None:
                del self.store[key]  # nothing is removed that is not there
            else:
                self.store[key] = value
        self.state.check()
        assert self.state.key_count == len(self.store)
        return result.response

    def load(self) -> None:
        """Another broker has the shard now, and reads the queue out of its store."""
        self.state = QueueState(NAME)
        for key, value in sorted(self.store.items()):
            record = CODEC.decode(key, value)
            assert record is not None
            self.state.replay(record)
        self.state.check()

    def read(self, leader_epoch: int = 1) -> StoredQueue:
        """As the host does: until nothing is left of an earlier queue."""
        while True:
            stored = self.ask(self.coordinator.read, leader_epoch)
            if stored is not None:
                assert isinstance(stored, StoredQueue)
                return stored

    def write(self, version: int, changed: QueueStateChange, leader_epoch: int = 1) -> None:
        self.ask(self.coordinator.write, leader_epoch, version, changed)

    def delete(self, leader_epoch: int | None = 1) -> int:
        """Returns how many steps it took."""
        steps = 1
        while self.ask(self.coordinator.delete, leader_epoch):
            steps += 1
        return steps
