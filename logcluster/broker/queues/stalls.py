"""Finds out why a queue makes no progress in a partition, and reports when that starts and ends."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import Final

from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.core.queues.memory import Pressure
from logcluster.model.errors import LogClusterError
from logcluster.model.queues import QueueStall
from logcluster.runtime.event_log import get_logger

log = get_logger("queues")

CHECKS_MIN: Final = 3
"""A stall is reported when so many checks in a row have found it: a leader change causes short ones."""
OPEN_TRANSACTION_MS: Final = 10_000
"""A transaction that holds records back for this long is a stall."""
OPEN_TRANSACTION_HINT: Final = "`logcluster txn ls` shows the open transactions"
_CLUSTER_HINT: Final = "`logcluster partition ls --unhealthy` shows partitions that lack replicas"


def find_stall(queue: QueuePartitionDriver, now_ms: int) -> QueueStall | None:
    """What holds the queue up at this moment. Of several reasons, the one that may cause the others."""
    found = _find_fault(queue) or _find_limit(queue, now_ms) or _find_transaction(queue, now_ms)
    found = found or _find_boundary(queue) or _find_pin(queue)
    return None if found is None else QueueStall(queue.name.group, queue.topic, queue.name.partition, *found)


def read_failure(queue: QueuePartitionDriver) -> LogClusterError | None:
    """Why the queue cannot read, deliver again or measure its records at present."""
    of_limit = None if queue.limit is None else queue.limit.failure
    return queue.reader.failure or queue.reader.redelivery_failure or of_limit


def _find_fault(queue: QueuePartitionDriver) -> tuple[str, str, str] | None:
    if (error := queue.state_failure) is not None:
        return "state-unavailable", f"the queue state cannot be read or written: {error.message}", _CLUSTER_HINT
    if (error := read_failure(queue)) is not None:
        hint = error.hint or "check the broker log of the partition's leader; the read is retried automatically"
        return "read-failed", f"records cannot be read: {error.message}", hint
    if (error := queue.dead_letter_failure) is not None:
        return "dead-letters", f"dead letters cannot be written: {error.message}", error.hint or _CLUSTER_HINT
    return None


def _find_limit(queue: QueuePartitionDriver, now_ms: int) -> tuple[str, str, str] | None:
    core = queue.core
    if core is None:
        return None
    core.end_offset = queue.leadership.replica.last_stable_offset
    if (offset := core.blocked_offset) is not None:
        message = f"the record at offset {offset} has failed and blocks the queue, because queue.end.action is block"
        return "blocked", message, _decide_hint(queue)
    if core.is_at_retry_limit and core.pressure is not Pressure.EXHAUSTED:
        message = (
            "no new records are delivered: the limit for records waiting for a delay or a retry, "
            "for an earlier record with their key, or to be dead-lettered is reached"
        )
        return "retry-limit", message, f"delivery resumes when some of them finish; {_decide_hint(queue)}"
    if core.is_throttled or core.is_at_retry_limit:
        message = "no new records are delivered: the queue's owner has reached its share of the memory for queues"
        hint = "finish or purge records in any queue of that user, or raise pools.queue_records_bytes_max"
        return "memory-limit", message, hint
    if core.is_at_in_flight_limit(now_ms):
        count = core.policy.in_flight_count_max
        message = (
            f"the limit of {count:,} records in flight is reached, and no record has been accepted for a full "
            "lock duration"
        )
        return (
            "in-flight-limit",
            message,
            "make sure that the workers settle their records, or raise queue.in.flight.max",
        )
    return None


def _find_transaction(queue: QueuePartitionDriver, now_ms: int) -> tuple[str, str, str] | None:
    replica = queue.leadership.replica
    offset = replica.last_stable_offset
    if offset >= replica.high_watermark:
        return None
    if queue.held_back is None or queue.held_back[0] != offset:
        queue.held_back = offset, now_ms
    if now_ms - queue.held_back[1] < OPEN_TRANSACTION_MS:
        return None
    message = f"the records from offset {offset} on are not delivered or counted until an open transaction ends"
    return "open-transaction", message, OPEN_TRANSACTION_HINT


def _find_boundary(queue: QueuePartitionDriver) -> tuple[str, str, str] | None:
    if (gate := queue.reader.gate) is None or gate.awaited_partition is None:
        return None
    message = (
        f"the records from offset {gate.held_offset} on were written after partitions were added, and wait for the "
        f"earlier records of partition {gate.awaited_partition}, which may have the same keys"
    )
    return "added-partitions", message, "delivery resumes when the workers have finished those records"


def _find_pin(queue: QueuePartitionDriver) -> tuple[str, str, str] | None:
    return None if queue.core is None or queue.pin is None else ("log-pinned", *queue.pin)


def _decide_hint(queue: QueuePartitionDriver) -> str:
    peek = f"logcluster queue peek {shlex.quote(queue.name.group)} {queue.topic} -p {queue.name.partition}"
    return f"run `{peek}` to see the cause, then `logcluster queue retry`, `drop` or `dead-letter`"


class StallWatch:
    """The lasting stalls of one group's queues on this broker."""

    def __init__(self) -> None:
        self._counts: dict[QueuePartitionDriver, int] = {}
        self._reported: dict[QueuePartitionDriver, QueueStall] = {}

    def check(self, queues: Iterable[QueuePartitionDriver], now_ms: int) -> tuple[QueueStall, ...]:
        """Look at every queue once; returns the stalls that have lasted."""
        counts: dict[QueuePartitionDriver, int] = {}
        reported: dict[QueuePartitionDriver, QueueStall] = {}
        for queue in queues:
            stall, before = find_stall(queue, now_ms), self._reported.get(queue)
            if stall is None:
                if before is not None:
                    log.info("queue_stall_ended", group=before.group, partition=f"{before.topic}-{before.partition}")
                continue
            counts[queue] = self._counts.get(queue, 0) + 1
            if counts[queue] < CHECKS_MIN:
                continue
            reported[queue] = stall
            if before is None or before.reason != stall.reason:
                log.warning(
                    "queue_stalled",
                    group=stall.group,
                    partition=f"{stall.topic}-{stall.partition}",
                    reason=stall.reason,
                    error=stall.message,
                    hint=stall.hint,
                )
        self._counts, self._reported = counts, reported
        return tuple(reported.values())
