"""What a leader makes of the timestamps in a client's batch before it appends it."""

from __future__ import annotations

from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import InvalidTimestamp
from logcluster.record.header import BatchHeader
from logcluster.record.timestamps import RecordTimes, check_times, correct_newest


def plain_times(replica: Replica, now_ms: int) -> tuple[int, int]:
    """From when to when records are that need no look by `settle_times`, if the batch's header is right."""
    config = replica.config
    if replica.stamps_append_time:
        return 0, -1  # none
    return max(0, now_ms - config.message_timestamp_before_max_ms), now_ms + config.message_timestamp_after_max_ms


def settle_times(
    replica: Replica, batch: bytes, header: BatchHeader, times: RecordTimes, now_ms: int
) -> tuple[bytes, BatchHeader]:
    """The batch as it may be appended: within the topic's limits, with its largest timestamp in the header.

    A topic that stamps append time takes every batch as it is.

    Raises:
        InvalidTimestamp: a record is too old or too new; nothing was written.
        InvalidProducerEpoch, OutOfOrderSequenceNumber: as `ProducerStates.check_append`, if it is.
    """
    if replica.stamps_append_time:
        return batch, header
    config = replica.config
    try:
        check_times(times, now_ms, config.message_timestamp_before_max_ms, config.message_timestamp_after_max_ms)
    except InvalidTimestamp as error:
        # Time has passed, or another clock decides: what was appended before is never refused definitely (P9).
        if not replica.holds(header):
            error.facts["timestamp_min_ms"], error.facts["timestamp_max_ms"] = plain_times(replica, now_ms)
            raise
    return correct_newest(batch, header, times)
