"""Chooses the start offset of a queue in a partition that has no state yet.

`latest` skips the records that were written before the queue started. A partition that was added later has no such
records, so it starts at its first offset. To distinguish the two cases, the progress of each partition stores the
topic's partition count at the time when the queue started. It also stores that time, so that a partition whose leader
is reached later does not skip the records that it has received meanwhile.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.state_writer import STATE_TIMEOUT_MS
from logcluster.broker.queues.truncation import cut_to, known_end_offset
from logcluster.broker.replication.leadership import Leadership
from logcluster.model.probes import probe
from logcluster.model.queues import QueuePartitionKey, QueuePolicy, StoredQueue

PARTITIONS_ASKED_MAX: Final = 4
"""Any partition that has begun knows the count. More than one is asked in case the first had no leader then."""


class Beginning(NamedTuple):
    """How a queue starts in one partition."""

    offset: int = 0
    """The log's first offset applies if it is higher."""
    first_partition_count: int = 0
    started_ms: int = 0
    was_ordered: bool = False


async def beginning_of(
    stored: StoredQueue, queue: QueuePartitionKey, policy: QueuePolicy, leadership: Leadership, environment: Environment
) -> Beginning:
    """Decide how a queue begins. One with progress keeps its partition count, time and order, also through a reset.

    Raises:
        LogClusterError: the log, or the state of the other partitions, cannot be read now.
    Cancellation: atomic.
    """
    if stored.progress is not None:
        return Beginning(
            0, stored.progress.first_partition_count, stored.progress.started_ms, stored.progress.is_ordered
        )
    topic = environment.image().topics.get(queue.topic_id)
    count = max(queue.partition + 1, 0 if topic is None else len(topic.partitions))
    if policy.start == "earliest":
        return Beginning(0, count)
    now_ms = started_ms = environment.clock.now_ms()
    offset = leadership.replica.last_stable_offset
    # A worker is open as soon as one broker has started its partitions, so one partition of each leader is asked.
    firsts: dict[int | None, int] = {}
    for index, registration in () if topic is None else topic.partitions.items():
        firsts[registration.leader_id] = min(index, firsts.get(registration.leader_id, index))
    for partition in sorted({*range(min(count, PARTITIONS_ASKED_MAX)), *firsts.values()} - {queue.partition}):
        other = queue._replace(partition=partition)
        progress = await environment.states.progress_of(other, timeout_ms=STATE_TIMEOUT_MS)
        if progress is not None:
            # The count is 0 for a queue that began under release 0.2.0: then no record is skipped.
            count = min(count, progress.first_partition_count)
            started_ms = min(started_ms, progress.started_ms or now_ms)
    if queue.partition >= count:
        offset = 0
    elif started_ms < now_ms:
        offset = min(offset, leadership.replica.log.append_times.end_as_of(started_ms))
    return Beginning(offset, count, started_ms)


def starting_state(
    stored: StoredQueue, beginning: Beginning, leadership: Leadership, group: str, reset_offset: int | None
) -> tuple[StoredQueue, tuple[int, ...], int]:
    """Return the state that a leader loads, the tracked records that it removes, and the start offset of a new queue.

    Args:
        reset_offset: discard the stored state and start here, or at the nearest offset that the log has.
    """
    earliest, latest = leadership.replica.start_offset, leadership.replica.last_stable_offset
    stored, gone = cut_to(stored, known_end_offset(leadership, group))
    if gone:
        probe("queue.state.cut")
    if reset_offset is None:
        return stored, gone, max(beginning.offset, earliest)
    gone += tuple([record.offset for record in stored.records])
    return replace(stored, progress=None, records=()), gone, min(max(reset_offset, earliest), latest)
