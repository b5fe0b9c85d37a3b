"""Logs the changes of one queue in one partition that an operator has to act on."""

from __future__ import annotations

from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.runtime.event_log import get_logger

log = get_logger("queues")


class QueueEvents:
    """Remembers what has been logged, so that each change is logged once."""

    __slots__ = ("_blocked_offset", "_group", "_partition")

    def __init__(self, group: str, partition: str) -> None:
        self._group, self._partition = group, partition
        self._blocked_offset: int | None = None

    def follow(self, core: QueuePartitionState) -> None:
        """Log what has changed since the last call."""
        offset = core.blocked_offset
        if offset == self._blocked_offset:
            return
        self._blocked_offset = offset
        if offset is None:
            log.info("queue_unblocked", group=self._group, partition=self._partition)
        elif (record := core.describe_record(offset)) is not None:
            log.warning(
                "queue_blocked",
                group=self._group,
                partition=self._partition,
                offset=offset,
                failures=record.failure_count,
                reason=record.last_reason,
            )
