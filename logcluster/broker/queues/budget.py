"""Charges the memory of a loaded queue partition to its owner, and decides when its producers are refused."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.broker.queues.environment import Environment
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.core.queues import read_ahead
from logcluster.core.queues.memory import Pressure, pressure_on
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import QueueFull
from logcluster.model.limits import KIB
from logcluster.record.header import NewBatch

LOADED_SIZE_BYTES: Final = 16 * KIB
SHRUNK_SIZE_BYTES_MIN: Final = 256 * KIB
BLOCKED_CHECKS_MIN: Final = 3
WAITING_LIMIT: Final = "queue_waiting_records"


def loaded_size_bytes(group: str, replica: Replica) -> int:
    """The cost of an empty queue. A topic's own queue is part of the cost of its partition."""
    return 0 if replica.config.queue_group == group else LOADED_SIZE_BYTES


class QueueBudget:
    """The charges of one queue partition. While it has a `reached_limit`, it is the `AppendGuard` of its own topic.

    In any other topic it refuses only its owner, so that a reader cannot stop the producers of other users.

    Args:
        consumer: returns the group's first consumer, who owns the queue unless the catalog knows its creator.
    """

    def __init__(
        self, group: str, leadership: Leadership, environment: Environment, consumer: Callable[[], str]
    ) -> None:
        self.reached_limit = ""
        self._group = group
        self._leadership = leadership
        self._replica = replica = leadership.replica
        self._environment = environment
        self._consumer = consumer
        self._records, self._workers = environment.pools["queue_records"], environment.pools["queue_workers"]
        self._loaded_bytes = loaded_size_bytes(group, replica)
        self._size_bytes = self._peak_bytes = self._texts_bytes = self._blocked_count = 0
        self._creator = ""
        self.owner = self._find_owner()
        self._add(1)

    def _find_owner(self) -> str:
        if not self._creator and not self._loaded_bytes:
            self._creator = self._environment.creator_of(self._replica.topic_id)
        return self._creator or self._consumer()

    def _add(self, sign: int) -> None:
        self._records.add(self.owner, sign * self._size_bytes)
        self._workers.add(self.owner, sign * self._loaded_bytes)

    @property
    def is_idle(self) -> bool:
        """Whether `check` has nothing to undo."""
        return not (self._size_bytes or self.reached_limit) and self._peak_bytes <= SHRUNK_SIZE_BYTES_MIN

    def close(self) -> None:
        self._add(-1)
        self.reached_limit, self._consumer = "", str
        self._refuse_owner(is_refused=False)

    def charge(self, core: QueuePartitionState, indexes_bytes: int) -> None:
        """Bring the pool and the queue's pressure up to date."""
        size_bytes = core.size_bytes + self._texts_bytes + indexes_bytes
        if size_bytes != self._size_bytes:
            self._add(-1)
            self.owner, self._size_bytes = self._find_owner(), size_bytes
            self._peak_bytes = max(self._peak_bytes, size_bytes)
            self._add(1)
        core.set_pressure(pressure_on(self._records, self.owner, size_bytes))

    def check(self, core: QueuePartitionState, lengths_bytes: int) -> None:
        """Decide whether producers are refused. Called every second, with the memory of the length limit."""
        if self._peak_bytes > 2 * self._size_bytes + SHRUNK_SIZE_BYTES_MIN:
            self._peak_bytes = self._size_bytes
            core.shrink()
        self._texts_bytes = core.texts_size_bytes()
        self._blocked_count = self._blocked_count + 1 if core.is_blocked_by_waiting else 0
        is_blocked, parked_bytes = self._blocked_count >= BLOCKED_CHECKS_MIN, core.parked.size_bytes
        # Other backlogs need no memory, so their producers continue.
        is_growing = parked_bytes + lengths_bytes >= read_ahead.PARKED_SIZE_BYTES_MIN
        if core.pressure >= Pressure.SHORT and (is_blocked or is_growing):
            self.reached_limit = self._records.limit
        elif is_blocked or 3 * parked_bytes >= 2 * read_ahead.PARKED_SIZE_BYTES_MAX:
            self.reached_limit = WAITING_LIMIT
        else:
            self.reached_limit = ""
        is_served = core.has_sessions or core.leases.key
        self._refuse_owner(is_refused=bool(self.reached_limit and self._loaded_bytes and is_served))

    def _refuse_owner(self, *, is_refused: bool) -> None:
        others = tuple(one for one in self._leadership.full_queues if one is not self)
        self._leadership.full_queues = (*others, self) if is_refused else others

    def reserve(self, batch: NewBatch) -> None:
        raise self.blocker()

    def release_unwritten(self) -> None:
        """Do nothing, because `reserve` refuses every batch."""

    def blocker(self) -> QueueFull:
        limit, replica = self.reached_limit or WAITING_LIMIT, self._replica
        self._environment.pools.report(limit, self.owner)
        return QueueFull(
            f"too many records wait in queue {self._group!r} of {replica.topic_partition}: `{limit}` is reached",
            hint="send again when some of them are finished, or purge the queue",
            topic=replica.topic,
            partition=replica.index,
        )
