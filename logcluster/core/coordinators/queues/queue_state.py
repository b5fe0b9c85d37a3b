"""The stored state of one queue partition, built from its records, and its entity name."""

from __future__ import annotations

from logcluster.core.coordinators.machine import Entity
from logcluster.core.coordinators.queues.records import QueueRecord, StateRecord, StateValue
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.invariants import invariant
from logcluster.model.queues import QueuePartitionKey, QueueRecordState


class QueueState(Entity[QueueRecord]):
    """The entity of the queue coordinator. It has no deadlines, so it is always at rest.

    Attributes:
        value: None if no leader has requested the queue, or if it was removed.
        records: the unfinished records that have a history, by offset.
    """

    __slots__ = ("name", "records", "value")

    def __init__(self, name: str) -> None:
        self.name = name
        self.value: StateValue | None = None
        self.records: dict[int, QueueRecordState] = {}

    @property
    def key_count(self) -> int:
        """How many records it has in storage."""
        return (self.value is not None) + len(self.records)

    def replay(self, record: QueueRecord) -> None:
        """Take over what a record says."""
        if isinstance(record, StateRecord):
            self.value = record.value
        elif record.value is None:
            self.records.pop(record.offset, None)
        else:
            self.records[record.offset] = record.value

    def has_workers(self, leader_epoch: int | None) -> bool:
        """Whether sessions exist, as far as the leader has said.

        What an earlier leader said of them ended with it: who comes back has a session with the next one.

        Args:
            leader_epoch: of the queue's partition now; None: there is no such partition.
        """
        value = self.value
        if value is None or value.progress is None or leader_epoch is None:
            return False
        return value.progress.session_count > 0 and value.leader_epoch >= leader_epoch

    def check(self) -> None:
        """Check everything that must hold.

        Raises:
            InvariantViolation: something does not.
        """
        value = self.value
        if value is None:
            invariant(not self.records, "a queue with record states must have a value", queue=self.name)
        elif value.progress is not None:
            flags = value.progress.finished.flags()
            invariant(not flags or not flags[0], "the record at the start offset must not be finished", queue=self.name)


def partition_prefix(partition: TopicIdPartition) -> str:
    """What the names of all queues in a partition begin with, and no others; it decides their shard."""
    return f"{partition}/"


def name_of(queue: QueuePartitionKey) -> str:
    """What a queue is called among the entities."""
    return partition_prefix(TopicIdPartition(queue.topic_id, queue.partition)) + queue.group


def queue_of(name: str) -> QueuePartitionKey:
    """The queue of an entity."""
    partition, _, group = name.partition("/")
    topic_id, _, index = partition.partition("-")
    return QueuePartitionKey(group, TopicId(bytes.fromhex(topic_id)), int(index))
