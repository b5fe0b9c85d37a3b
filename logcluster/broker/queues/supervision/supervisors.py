"""The supervisors of one broker. One task serves those that have work, and it runs only while there are any."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.supervision.deletion import FinishedDeletion
from logcluster.broker.queues.supervision.supervisor import Supervisor
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.ids import TopicIdPartition
from logcluster.runtime.loop_budget import in_turns

INTERVAL_MS: Final = 1_000
LOADS_PER_INTERVAL_MAX: Final = 200
"""Spreads the loads after a failover. A queue that receives a record or a request is loaded at once."""
DELETIONS_AT_ONCE_MAX: Final = 16


class Supervisors:
    """Gives a supervisor to every led partition whose topic has a `queue.group`.

    Args:
        on_deleted: called with a partition whose log start has moved.
        unheld_offset: see `ReplicaMaintenance.unheld_offset`.
    """

    def __init__(
        self,
        queues: LocalQueues,
        *,
        on_deleted: Callable[[TopicIdPartition], None],
        unheld_offset: Callable[[Replica, int], int] = lambda _replica, offset: offset,
    ) -> None:
        self.unheld_offset = unheld_offset
        self.queues = queues
        self.on_deleted = on_deleted
        self._environment = queues.environment
        queues.on_open = self._on_open
        self._supervisors: dict[Leadership, Supervisor] = {}
        self._awake: dict[Supervisor, None] = {}
        self._deleting: dict[FinishedDeletion, None] = {}
        self._gate = asyncio.Semaphore(DELETIONS_AT_ONCE_MAX)
        self._is_running = False

    @property
    def awake_count(self) -> int:
        """The number of supervisors that have work."""
        return len(self._awake)

    def on_leadership(self, leadership: Leadership) -> None:
        """This broker has begun to lead a partition, or the settings of a led partition have changed."""
        supervisor, config = self._supervisors.get(leadership), leadership.replica.config
        if config.standby_source:
            self.queues.unload(leadership)
        if supervisor is not None:
            if _rules(supervisor.config) == _rules(config):
                return
            supervisor.end()
        # A queue must not be loaded before its state is completely restored.
        if config.queue_group and not (config.restore_id or config.standby_source) and not self.queues.is_ending:
            self._supervisors[leadership] = Supervisor(leadership, self)

    def _on_open(self, queue: QueuePartitionDriver) -> None:
        supervisor = self._supervisors.get(queue.leadership)
        if supervisor is not None:
            supervisor.on_open(queue)

    def wake(self, supervisor: Supervisor) -> None:
        """See `SupervisorHost`."""
        self._awake[supervisor] = None
        if not self._is_running and not self.queues.is_ending:
            self._is_running = True
            self._environment.scope.spawn(self._run(), name="supervisors")

    def forget(self, supervisor: Supervisor) -> None:
        """See `SupervisorHost`."""
        self._awake.pop(supervisor, None)
        self._supervisors.pop(supervisor.leadership, None)

    async def _run(self) -> None:
        clock = self._environment.clock
        try:
            while self._awake and not self.queues.is_ending:
                load_count = 0
                async for supervisors in in_turns(list(self._awake), clock):
                    for supervisor in filter(self._awake.__contains__, supervisors):
                        if supervisor.must_load and not supervisor.is_loaded:
                            if load_count == LOADS_PER_INTERVAL_MAX:
                                continue
                            load_count += 1
                            supervisor.load()
                        self._look(supervisor, clock.monotonic_ms())
                await clock.sleep_ms(INTERVAL_MS)
        finally:
            self._is_running = False

    def _look(self, supervisor: Supervisor, now_ms: int) -> None:
        if not supervisor.look():
            del self._awake[supervisor]
            return
        deletion = supervisor.deletion
        if deletion is not None and deletion.next_ms <= now_ms and deletion not in self._deleting:
            self._deleting[deletion] = None
            self._environment.scope.spawn(self._delete(deletion), name="delete-finished")

    async def _delete(self, deletion: FinishedDeletion) -> None:
        try:
            async with self._gate:
                await deletion.run()
        finally:
            del self._deleting[deletion]


def _rules(config: TopicConfig) -> tuple[object, ...]:
    """The settings that a supervisor depends on."""
    return (
        config.queue_group,
        config.queue_delete_finished,
        config.queue_length_max,
        config.queue_bytes_max,
        config.queue_overflow,
        config.queue_message_ttl_ms,
        config.queue_message_ttl_start_ms,
        config.restore_id,
        bool(config.standby_source),
    )
