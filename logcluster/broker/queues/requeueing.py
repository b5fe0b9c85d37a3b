"""Checks that dead letters match their original records, and puts those back into a queue."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.window import Portion
from logcluster.core.queues.deliveries import Refusal
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.record.dead_letters import content_checksum
from logcluster.record.priority import priority_of
from logcluster.record.queue_records import decode_joined


async def requeue(
    queue: QueuePartitionDriver, core: QueuePartitionState, checksums: Mapping[int, int]
) -> list[Refusal]:
    """Deliver the records at these offsets again, and return when that is stored.

    Args:
        checksums: by offset, the `content_checksum` that the record must have.

    Returns:
        The records that were not requeued.

    Raises:
        LogClusterError: the log cannot be read, or the leadership has ended.
    Cancellation: they may be requeued.
    """
    replica = queue.leadership.replica
    offsets = sorted(offset for offset in checksums if offset < replica.last_stable_offset)
    originals = await queue.reader.decode_each(offsets, _identify)
    refused = []
    for offset in sorted(checksums):
        if offset not in originals or offset < replica.start_offset:
            reason = "the original record is no longer in the log"
        elif originals[offset][0] != checksums[offset]:
            reason = "the record at the original offset does not match the dead letter"
        else:
            reason = core.requeue(offset, *originals[offset][1:])
        if reason:
            refused.append(Refusal(offset, offset, reason))
    queue.look_again()
    await queue.keep()
    return refused


def _identify(portions: Sequence[Portion]) -> dict[int, tuple[int, int | None, int]]:
    """Checksum, key hash and priority of each record, by offset."""
    found = {}
    for portion in portions:
        cut = portion.batch.cut
        for record in decode_joined(portion.encode()):
            key_hash = cut.key_hashes[bisect_left(cut.offsets, record.offset)]
            found[record.offset] = content_checksum(record.key, record.value), key_hash, priority_of(record.headers)
    return found
