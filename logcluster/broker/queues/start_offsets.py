"""Chooses the start offset of a queue in a partition that has no state yet.

`latest` skips the records that were written before the queue started. A partition that was added later has no such
records, so it starts at its first offset. To distinguish the two cases, the progress of each partition stores the
topic's partition count at the time when the queue started.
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

    is_at_end: bool = False
    first_partition_count: int = 0


async def beginning_of(
    stored: StoredQueue, queue: QueuePartitionKey, policy: QueuePolicy, environment: Environment
) -> Beginning:
    """As `find_beginning`; a queue with progress keeps its partition count, also through a reset."""
    if stored.progress is not None:
        return Beginning(first_partition_count=stored.progress.first_partition_count)
    return await find_beginning(queue, policy, environment)


async def find_beginning(queue: QueuePartitionKey, policy: QueuePolicy, environment: Environment) -> Beginning:
    """Decide how a queue without progress begins.

    Raises:
        LogClusterError: the state of the other partitions cannot be read now.
    Cancellation: atomic.
    """
    topic = environment.image().topics.get(queue.topic_id)
    count = max(queue.partition + 1, 0 if topic is None else len(topic.partitions))
    if policy.start == "earliest":
        return Beginning(is_at_end=False, first_partition_count=count)
    for partition in range(min(queue.partition, PARTITIONS_ASKED_MAX)):
        other = queue._replace(partition=partition)
        progress = await environment.states.progress_of(other, timeout_ms=STATE_TIMEOUT_MS)
        if progress is not None:
            # The count is 0 for a queue that began under release 0.2.0: then no record is skipped.
            count = min(count, progress.first_partition_count)
    return Beginning(is_at_end=queue.partition < count, first_partition_count=count)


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
        return stored, gone, latest if beginning.is_at_end else earliest
    gone += tuple([record.offset for record in stored.records])
    return replace(stored, progress=None, records=()), gone, min(max(reset_offset, earliest), latest)
