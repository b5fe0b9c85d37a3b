"""Delays retention until queues have finished with the records, so that unprocessed records become dead letters first.

The leader of a partition expires such records in every group's queue, and waits until they are copied. Followers wait
for the leader's log start offset, which they receive with the records. The wait ends early only for
records that can no longer be read: after an hour of that, they are deleted anyway.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.reading import STORE_ERRORS
from logcluster.broker.queues.stalls import read_failure
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import LogClusterError, RemoteStorageUnavailable
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import is_internal
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope

log = get_logger("queues")

HOLD_MS_MAX: Final = 60 * 60 * 1000
ASKED_AT_ONCE_MAX: Final = 16
TIMEOUT_MS: Final = 10_000
PAUSE_MS: Final = 1_000
TIERED_RELEASE_MS: Final = 60_000
"""How long a release stays valid for a tiered partition, whose retention has to wait for the object store."""
WAITING_MAX: Final = 10_000
"""Records of one queue on their way to the dead letters; more are ended when these are there."""


class _Hold:
    """Records of one partition that are to be deleted."""

    def __init__(self, replica: Replica, end_offset: int, began_ms: int) -> None:
        self._replica, self._config = replica, replica.config
        self.end_offset = end_offset
        self.began_ms = began_ms
        self.is_released = False

    @property
    def is_outdated(self) -> bool:
        """Whether the records are gone, or the settings that expired them have changed."""
        return self.end_offset <= self._replica.start_offset or self._replica.config != self._config


class RetentionGuard:
    """Holds back retention for partitions with queues. Retention calls `release`.

    Args:
        has_queues: whether the cluster has any queue.

    Attributes:
        on_release: called when records of a partition that were held back may be deleted.
    """

    def __init__(
        self,
        queues: LocalQueues,
        *,
        has_queues: Callable[[], bool],
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self._queues = queues
        self._has_queues = has_queues
        self.on_release: Callable[[Partition], None] = lambda _: None
        self._clock = clock
        self._scope = scope
        self._holds: dict[TopicIdPartition, _Hold] = {}
        self._gate = asyncio.Semaphore(ASKED_AT_ONCE_MAX)

    def release(self, partition: Partition, end_offset: int) -> int:
        """Below which offset records may be deleted now, given below which they are to be."""
        if end_offset <= partition.replica.start_offset or is_internal(partition.topic) or not self._has_queues():
            return end_offset
        key, now_ms = partition.topic_id_partition, self._clock.monotonic_ms()
        hold = self._holds.get(key)
        if hold is None or hold.is_outdated:
            hold = self._holds[key] = _Hold(partition.replica, end_offset, now_ms)
            self._scope.spawn(self._wait(partition, hold), name=f"retention-{partition.topic_partition}")
            return 0
        if not hold.is_released and now_ms - hold.began_ms >= HOLD_MS_MAX:
            probe("queue.retention.waited_too_long")
            log.warning(
                "retention_waits_no_longer", partition=str(partition.topic_partition), end_offset=hold.end_offset
            )
            hold.is_released = True
        return hold.end_offset if hold.is_released else 0

    async def _wait(self, partition: Partition, hold: _Hold) -> None:
        """Find out who needs the records, and end that."""
        key = partition.topic_id_partition
        while self._holds.get(key) is hold and not hold.is_released:
            if self._clock.monotonic_ms() - hold.began_ms >= HOLD_MS_MAX:
                break
            try:
                async with self._gate:
                    is_free = await self._is_free(partition, hold)
            except LogClusterError:
                hold.began_ms = self._clock.monotonic_ms()  # nobody knows what the queues owe
                is_free = False  # the next try may reach who knows, or another leader
            if is_free:
                hold.is_released = True
                break
            if hold.is_outdated or partition.log.failure is not None:
                break
            await self._clock.sleep_ms(PAUSE_MS)
        self.on_release(partition)
        if hold.is_released and partition.replica.is_tiered:
            await self._clock.sleep_ms(TIERED_RELEASE_MS)
        if self._holds.get(key) is hold:
            del self._holds[key]

    async def _is_free(self, partition: Partition, hold: _Hold) -> bool:
        leadership = partition.leadership
        if leadership is None:
            return False  # the leader does it
        queues = await self._queues.dependents(leadership, timeout_ms=TIMEOUT_MS)
        return all([await self._has_done(queue, leadership, hold) for queue in queues])

    async def _has_done(self, queue: QueuePartitionDriver, leadership: Leadership, hold: _Hold) -> bool:
        await queue.require_core(timeout_ms=TIMEOUT_MS)
        self._queues.group(queue.name.group)  # stays awake
        failures = read_failure(queue), queue.dead_letter_failure
        is_store_down = any(isinstance(failure, RemoteStorageUnavailable) for failure in failures)
        is_unreadable = read_failure(queue) is not None or any(isinstance(one, STORE_ERRORS) for one in failures)
        if not is_unreadable or (is_store_down and hold.end_offset <= leadership.replica.log.log_start_offset):
            hold.began_ms = self._clock.monotonic_ms()
        return not hold.is_outdated and expire_below(queue, hold.end_offset)


def expire_below(queue: QueuePartitionDriver, end_offset: int) -> bool:
    """End unfinished records below an offset that nobody has; returns whether none is left."""
    core = queue.core
    assert core is not None
    probe("queue.retention.expires_records")
    is_done = core.expire_below(end_offset, WAITING_MAX)
    queue.look_again()
    return is_done
