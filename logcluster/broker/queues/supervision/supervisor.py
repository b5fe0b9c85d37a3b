"""Loads the `queue.group` queue of one led partition when it has work without workers, and attaches its limits."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Protocol

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.supervision.deletion import FinishedDeletion
from logcluster.broker.queues.supervision.length_guard import LengthGuard, Measured
from logcluster.broker.queues.supervision.length_limit import LengthLimit
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.core.queues.length_limits import EMPTY, LengthLimits
from logcluster.model.errors import BrokerNotAvailable, LogClusterError
from logcluster.model.ids import TopicIdPartition

AWAITED_COUNT_MAX: Final = 200
"""A queue that refuses publishers can exceed its limit by this much, if its consumers stop at the wrong moment."""


class SupervisorHost(Protocol):
    """What a supervisor needs from `Supervisors`."""

    @property
    def queues(self) -> LocalQueues: ...

    def wake(self, supervisor: Supervisor) -> None:
        """Call `look` every second, until it returns False."""

    def forget(self, supervisor: Supervisor) -> None:
        """The supervisor has ended."""

    def on_deleted(self, partition: TopicIdPartition) -> None:
        """The log start has moved."""

    def unheld_offset(self, replica: Replica, offset: int) -> int:
        """See `ReplicaMaintenance.unheld_offset`."""


class Supervisor:
    """A `StateMachine` of the leadership, for one set of topic settings. While its queue is empty, it does nothing.

    Attributes:
        must_load: the queue may have work that nobody does unless it is loaded.
        deletion: None while no record has been seen, or if finished records are kept.
    """

    __slots__ = (
        "_finished_offset",
        "_host",
        "_is_over",
        "_length_guard",
        "_queue",
        "config",
        "deletion",
        "leadership",
        "must_load",
    )

    def __init__(self, leadership: Leadership, host: SupervisorHost) -> None:
        replica = leadership.replica
        self.leadership = leadership
        self.config = config = replica.config
        self.deletion: FinishedDeletion | None = None
        self.must_load = replica.start_offset < replica.log.log_end_offset
        self._host = host
        self._queue: QueuePartitionDriver | None = None
        self._finished_offset = 0
        """The queue has no ready record below this offset."""
        self._is_over = False
        leadership.machines.append(self)
        self._length_guard: LengthGuard | None = None
        if config.rejects_overflow:
            leadership.guard = self._length_guard = LengthGuard(
                replica, self._limits, measure=self._measure, load=self.load
            )
        if (queue := host.queues.loaded(config.queue_group, leadership)) is not None:
            self.on_open(queue)
            queue.look_again()
        elif self.must_load:
            host.wake(self)

    @property
    def _limits(self) -> LengthLimits:
        return LengthLimits(self.config.queue_length_max, self.config.queue_bytes_max)

    def on_high_watermark(self, high_watermark: int) -> None:
        """Records were committed. They may exceed a limit, or have a time to live."""
        self.must_load = True
        queue = self._queue
        if queue is None or queue.is_over:
            self.load()
        elif queue.limit is not None:
            queue.limit.on_change()

    def end(self, error: LogClusterError | None = None) -> None:
        """The leadership has ended, or the settings have changed."""
        self._is_over = True
        if self in self.leadership.machines:
            self.leadership.machines.remove(self)
        self.leadership.guard = self._length_guard = None
        if self.deletion is not None:
            self.deletion.end()
        if self._queue is not None and self._queue.limit is not None:
            self._queue.limit = None
            if not self.leadership.is_over:
                self._queue.look_again()
        self._queue = self.deletion = None
        self._host.forget(self)

    @property
    def is_loaded(self) -> bool:
        """Whether the queue is loaded, or being loaded."""
        return self._queue is not None and not self._queue.is_over

    def load(self) -> None:
        """Load the queue, unless it is loaded."""
        if not self.is_loaded and not self._is_over and not self.leadership.is_over:
            with suppress(BrokerNotAvailable):  # the broker is shutting down
                self._host.queues.group(self.config.queue_group).open(self.leadership)

    def on_open(self, queue: QueuePartitionDriver) -> None:
        """A queue of this partition is being loaded, for whatever reason."""
        if queue.name.group == self.config.queue_group:
            self._queue = queue
            if self.config.has_queue_limit:
                environment = self._host.queues.environment
                queue.limit = LengthLimit(queue, self._limits, environment, drops_head=not self.config.rejects_overflow)
            if self.deletion is not None:
                self.deletion.on_open()
        self._host.wake(self)

    def _measure(self) -> Measured:
        limit = None if self._queue is None else self._queue.limit
        measured = limit.measure() if isinstance(limit, LengthLimit) else None
        offset = max(self._finished_offset, self.leadership.replica.start_offset)
        measured = measured or Measured(EMPTY, offset, is_exact=False)
        if self._queue is not None and self._queue.is_awaited and not self._queue.is_over:
            return measured._replace(awaited_count=min(self._queue.credit(), AWAITED_COUNT_MAX))
        return measured

    def look(self) -> bool:
        """Keep the queue loaded if it has work. Return whether there is a reason to look again."""
        queues, replica, queue = self._host.queues, self.leadership.replica, self._queue
        if self.deletion is None and self.config.queue_delete_finished:
            self.deletion = FinishedDeletion(queues, self.leadership, self._host.on_deleted, self._host.unheld_offset)
        if queue is not None and queue.is_over:
            queue = self._queue = None
        if not self._is_over:
            self.leadership.guard = queue.budget if queue and queue.budget.reached_limit else self._length_guard
        if queue is not None and queue.core is not None:
            if self.must_load:
                queues.keep_awake(self.config.queue_group)
            queue.core.end_offset = replica.last_stable_offset
            is_empty = not queue.core.describe().depth
            self._finished_offset = replica.last_stable_offset if is_empty else 0
            has_rules = self.config.has_queue_limit or self.config.queue_message_ttl_ms is not None
            self.must_load = queue.has_pending_work or bool(queue.budget.reached_limit) or (has_rules and not is_empty)
        elif queue is not None:
            self.must_load = True
            queues.keep_awake(self.config.queue_group)
        if self.deletion is not None and self.deletion.pinning is not None:
            queues.keep_awake(self.deletion.pinning.name.group)
        return queue is not None or self.must_load or (self.deletion is not None and self.deletion.has_work)
