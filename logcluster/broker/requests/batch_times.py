"""Validates and corrects the timestamps of a batch before the leader appends it."""

from __future__ import annotations

from typing import Final

from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.model.errors import InvalidTimestamp
from logcluster.record.timestamps import check_times, correct_newest
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

log = get_logger("replicas")
AHEAD_WARNING_MS: Final = 3_600_000
"""A timestamp further ahead than this is probably a wrong clock or a wrong unit."""
WARNING_INTERVAL_MS: Final = 600_000
WARNINGS_PER_INTERVAL_MAX: Final = 20


def usual_timestamps(replica: Replica, wall_ms: int) -> tuple[int, int]:
    """Return the lowest and the highest timestamp for which `TimestampChecks` neither refuses nor warns."""
    config = replica.config
    after_ms = min(config.message_timestamp_after_max_ms, AHEAD_WARNING_MS)
    return max(0, wall_ms - config.message_timestamp_before_max_ms), wall_ms + after_ms


class TimestampChecks:
    """Applies the topics' limits on timestamps. Warns of those far in the future, once per topic and interval."""

    def __init__(self, clock: Clock) -> None:
        self._rate_limit = KeyedLogRateLimit(clock, WARNING_INTERVAL_MS, per_interval_max=WARNINGS_PER_INTERVAL_MAX)

    def check(self, replica: Replica, batch: IncomingBatch, wall_ms: int) -> None:
        """Check a batch, and correct the largest timestamp in its header. `LogAppendTime` topics accept any batch.

        Raises:
            InvalidTimestamp: a record is too old or too new.
        """
        if replica.stamps_append_time:
            return
        before_max_ms = replica.config.message_timestamp_before_max_ms
        after_max_ms = replica.config.message_timestamp_after_max_ms
        try:
            check_times(batch.times, wall_ms, before_max_ms, after_max_ms)
        except InvalidTimestamp as error:
            error.facts["timestamp_min_ms"] = max(0, wall_ms - before_max_ms)
            error.facts["timestamp_max_ms"] = wall_ms + after_max_ms
            raise
        _, newest_ms = batch.times
        if newest_ms != batch.header.max_timestamp_ms:
            batch.data, batch.header = correct_newest(batch.data, batch.header, batch.times)
        if newest_ms - wall_ms > AHEAD_WARNING_MS and self._rate_limit.is_due(replica.topic):
            log.warning(
                "timestamps_ahead",
                partition=str(replica.topic_partition),
                timestamp_ms=newest_ms,
                ahead_ms=newest_ms - wall_ms,
                hint=(
                    "check that the producer's clock is correct and that its timestamps are in milliseconds; "
                    "set message.timestamp.after.max.ms on the topic to reject such records"
                ),
            )
