"""Validates and corrects the timestamps of a batch before the leader appends it."""

from __future__ import annotations

from typing import Final

from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import InvalidTimestamp
from logcluster.record.header import BatchHeader, NewBatch
from logcluster.record.timestamps import RecordTimes, check_times, correct_newest
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

log = get_logger("replicas")
AHEAD_WARNING_MS: Final = 3_600_000
"""A timestamp further ahead than this is probably a wrong clock or a wrong unit."""
WARNING_INTERVAL_MS: Final = 600_000
WARNINGS_PER_INTERVAL_MAX: Final = 20


class AheadWarnings:
    """Logs that a topic accepts timestamps far in the future, at most once per topic and interval."""

    def __init__(self, clock: Clock) -> None:
        self._rate_limit = KeyedLogRateLimit(clock, WARNING_INTERVAL_MS, per_interval_max=WARNINGS_PER_INTERVAL_MAX)

    def check(self, replica: Replica, timestamp_ms: int, now_ms: int) -> None:
        """Call with the largest timestamp of a batch that is within the topic's limits."""
        ahead_ms = timestamp_ms - now_ms
        if ahead_ms > AHEAD_WARNING_MS and not replica.stamps_append_time and self._rate_limit.is_due(replica.topic):
            log.warning(
                "timestamps_ahead",
                partition=str(replica.topic_partition),
                timestamp_ms=timestamp_ms,
                ahead_ms=ahead_ms,
                hint=(
                    "check that the producer's clock is correct and that its timestamps are in milliseconds; "
                    "set message.timestamp.after.max.ms on the topic to reject such records"
                ),
            )


def plain_times(replica: Replica, now_ms: int) -> tuple[int, int]:
    """The range of timestamps that need neither `settle_times` nor a warning, if the batch's header is right."""
    config = replica.config
    if replica.stamps_append_time:
        return 0, -1  # none
    oldest_ms = max(0, now_ms - config.message_timestamp_before_max_ms)
    return oldest_ms, now_ms + min(config.message_timestamp_after_max_ms, AHEAD_WARNING_MS)


def settle_times(
    replica: Replica, batch: bytes | memoryview, header: BatchHeader, times: RecordTimes, now_ms: int
) -> NewBatch:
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
            error.facts["timestamp_min_ms"] = max(0, now_ms - config.message_timestamp_before_max_ms)
            error.facts["timestamp_max_ms"] = now_ms + config.message_timestamp_after_max_ms
            raise
    return correct_newest(batch, header, times)
