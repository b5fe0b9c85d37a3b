"""Applies the current delay of a FIFO cloud queue, which also covers the messages that were sent before it changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.broker.queues.environment import Environment
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.header_names import LETTER_HEADERS, MESSAGE_ID_HEADER
from logcluster.model.ids import TopicId
from logcluster.record.queue_records import CutBatch, decode_joined, join_records

CHANGE_MS_MAX: Final = 60_000
"""From the time that a change of a queue records until every broker has it."""


class FifoDelay:
    """The delay of one queue, as its leader knows it.

    Attributes:
        delay_ms: None until the catalog has been read, and if that has no such queue.
        is_outdated: the times of the records that have been read must be computed again.
        is_holding_back: some of them may be too early.
    """

    def __init__(self, topic_id: TopicId, environment: Environment) -> None:
        self._topic_id, self._environment = topic_id, environment
        self.delay_ms: int | None = None
        self.is_outdated, self.is_holding_back = False, True

    def refresh(self, core: QueuePartitionState) -> bool:
        """Read the catalog, and return whether anything has changed."""
        environment, old_ms = self._environment, self.delay_ms
        if not environment.is_catalog_current():
            return False
        if not isinstance(queue := environment.named_queue_of(self._topic_id), CloudEntry):
            was_holding_back, self.is_holding_back = self.is_holding_back, False
            return was_holding_back
        self.delay_ms = delay_ms = queue.attributes.delay_s * 1000
        if delay_ms == old_ms:
            return False
        wall_ms, is_modified = environment.clock.now_ms(), queue.modified_ms != queue.created_ms
        if old_ms is None:  # the stored times may be from before the last change
            is_recent = is_modified and wall_ms < queue.modified_ms + CHANGE_MS_MAX + delay_ms
            self.is_holding_back = delay_ms > 0 and is_recent
        else:
            self.is_holding_back |= delay_ms > old_ms
        self.is_outdated = self.is_holding_back or old_ms is not None or core.leases.delayed_count(wall_ms) > 0
        return True


def delays_of(cut: CutBatch, delay_ms: int | None, wall_ms: int) -> Sequence[tuple[int, int, int]]:
    """Return `cut.delays` under a FIFO queue's delay. Records without a message ID are of other producers."""
    if delay_ms is None or not (cut.delays or (delay_ms and cut.header.max_timestamp_ms + delay_ms > wall_ms)):
        return cut.delays
    delays = {item[0]: item for item in cut.delays}
    for record in decode_joined(join_records(cut, cut.offsets), check_crc=False):
        if MESSAGE_ID_HEADER not in (headers := dict(record.headers)):
            continue
        if delay_ms and f"{LETTER_HEADERS}topic" not in headers:
            delays[record.offset] = record.offset, record.timestamp + delay_ms, 0
        else:
            delays.pop(record.offset, None)
    return sorted(delays.values())
