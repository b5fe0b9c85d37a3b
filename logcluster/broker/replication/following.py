"""The follower role of one partition in one leader epoch: it appends the leader's batches and truncates as directed.

Its stream (`stream`) delivers the leader's messages, and the role leaves that stream when it ends.
`core.replication.follower` makes the decisions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.ports import Times
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.replicated_batches import check_replicated
from logcluster.broker.replication.role import Role
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.copies import CopyThrottles
from logcluster.core.replication.follower import FollowerState, Refuse
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import DiskFull, LogClusterError
from logcluster.model.probes import probe
from logcluster.record.header import CONTROL_FLAG, BatchHeader
from logcluster.storage.batch_scan import has_batch
from logcluster.storage.log_retention import segment_runs
from logcluster.storage.log_truncation import Truncation


class LeaderStream(Protocol):
    """The stream to one leader broker, as its follower partitions see it."""

    @property
    def is_connected(self) -> bool: ...

    def follow(self, following: Following) -> None:
        """Start replicating a partition."""

    def unfollow(self, following: Following) -> None:
        """Stop replicating a partition."""

    def report_progress(self, following: Following) -> None:
        """Report the partition's offsets to the leader in the next message."""

    def truncate(self, following: Following, truncation: Truncation, complete: Callable[[], None]) -> None:
        """Unsubscribe, run `truncation` on a thread, call `complete` on the event loop, and subscribe again."""


class Following(Role[int]):
    """A replica that follows a leader.

    Becoming a follower truncates nothing. Records above the local high watermark may be committed, so only the leader's
    epoch history decides what is truncated.
    """

    __slots__ = ("_copy_throttle", "_stream", "_unused_epoch_max", "refusal", "replica", "report_timer", "state")

    def __init__(self, replica: Replica, registration: PartitionRegistration, stream: LeaderStream) -> None:
        assert registration.leader_id is not None
        super().__init__(registration.leader_id, registration.leader_epoch)
        self.replica = replica
        self._stream = stream
        self._unused_epoch_max = replica.log.leader_epochs.latest or 0
        self._copy_throttle: int | None = None
        self.refusal: Refuse | None = None
        """Set while the leader lacks records that this replica knows to be committed."""
        self.report_timer: asyncio.TimerHandle | None = None
        """Set while the throttle of a move delays this replica's reports."""
        self.state = FollowerState(
            leader_id=registration.leader_id,
            leader_epoch=registration.leader_epoch,
            partition_epoch=registration.partition_epoch,
            high_watermark=replica.high_watermark,
        )

    @property
    def is_connected(self) -> bool:
        """Whether a stream to the leader is open."""
        return self._stream.is_connected

    def report_range(self) -> None:
        """Send the log's offsets to the leader. Otherwise, it learns of a new log start only after the next append."""
        self._stream.report_progress(self)

    def begin(self) -> None:
        """Subscribe to the leader."""
        # ablation truncation-by-epoch: first self.truncate_to(self.replica.high_watermark)
        self._stream.follow(self)

    def end(self, successor: Role[int | None], error: LogClusterError | None = None) -> None:
        """Unsubscribe from the leader."""
        self._stream.unfollow(self)
        self.set_copy_throttle(None)

    def on_flushed(self) -> None:
        """Report the new flushed offset to the leader, if the topic has `flush.mode=sync`."""
        if self.replica.is_synced_before_report and self.report_timer is None:
            self._stream.report_progress(self)

    def set_copy_throttle(self, bytes_per_second: int | None) -> None:
        """Set the rate at which a move copies the log to this replica (0: unlimited), or None if no move does."""
        if bytes_per_second == self._copy_throttle:
            return
        self._copy_throttle = bytes_per_second
        if bytes_per_second is None:
            self.replica.is_copying = False
        if self.report_timer is not None:
            self.report_timer.cancel()
            self._send_delayed_report()

    def on_subscribe(self) -> None:
        """Prepare for a new subscription. The leader sends it as a copy if a move is adding this replica."""
        self.replica.is_copying = self._copy_throttle is not None
        log = self.replica.log
        log.append_times.truncate(log.log_end_offset)  # this leader may have other records beyond it

    def on_copied(self, size_bytes: int, leader_end_offset: int, throttles: CopyThrottles) -> None:
        """Throttle a move's copy after a chunk was appended. Delaying the report keeps the leader's window closed."""
        replica = self.replica
        replica.is_copying = replica.log.log_end_offset < leader_end_offset
        now_ms = replica.clock.monotonic_ms()
        wait_ms = throttles.take(size_bytes, bytes_per_second=self._copy_throttle or 0, now_ms=now_ms)
        if wait_ms and size_bytes:
            probe("replication.move.receiver_throttled")
            if self.report_timer is not None:
                self.report_timer.cancel()
            self.report_timer = asyncio.get_running_loop().call_later(wait_ms / 1000, self._send_delayed_report)

    def _send_delayed_report(self) -> None:
        self.report_timer = None
        self._stream.report_progress(self)

    def append(self, data: bytes, times: Times | None = None) -> bool:
        """Verify the leader's batches and append them unchanged (P8). Return False if they wait for a log restart.

        The producer state is updated without checking sequence numbers, which the leader has done.

        Raises:
            CorruptMessage: see `check_replicated`; nothing was written.
            DiskFull: some batches may have been written. Subscribe again when there is space.
            StorageFailure: the disk failed.
        """
        replica = self.replica
        log = replica.log
        headers = check_replicated(data, log, self.leader_epoch)
        wall_ms, now_ms = times or (stamp_ms(replica.clock), replica.clock.monotonic_ms())
        # ablation reserve-for-others: False
        if (
            replica.space is not None
            and (level := replica.space.take(len(data))) >= DiskSpaceLevel.NONE
            and level.for_topic(is_internal=replica.is_internal) is DiskSpaceLevel.NONE
            and has_batch(data, CONTROL_FLAG, is_set=False)  # markers are small, and let retention free space
        ):
            probe("replication.follower.full_disk_refused_batches")
            raise DiskFull("this follower's disk is full", topic=replica.topic, partition=replica.index)
        if headers[0].base_offset < log.log_end_offset:
            self._restart_inside_batch(data, headers, wall_ms, now_ms)
            return False
        if len(headers) == 1 or log.append_times.end_offset <= log.log_end_offset:
            self._write(data, headers, wall_ms, now_ms)
        else:
            self._write_by_segment(data, headers, wall_ms, now_ms)
        return True

    def _write_by_segment(self, data: bytes, headers: Sequence[BatchHeader], wall_ms: int, now_ms: int) -> None:
        log, position = self.replica.log, 0
        for run in segment_runs(headers, log.append_times, log.config.segment_ms, wall_ms):
            start, position = position, position + sum(header.size_bytes for header in run)
            self._write(data[start:position], run, wall_ms, now_ms)

    def _restart_inside_batch(self, data: bytes, headers: Sequence[BatchHeader], wall_ms: int, now_ms: int) -> None:
        """Append to an empty log whose start offset lies inside the first batch.

        The files restart at the batch's base offset. The log start offset is unchanged, so that deleted records stay
        hidden (KAFKA-6975). A crash in between leaves an empty log, or one that starts with the batch.
        """
        probe("storage.log.begins_inside_batch")
        replica, base_offset = self.replica, headers[0].base_offset
        log, start_offset = replica.log, replica.log.log_start_offset
        producers = replica.producers.encode_snapshot(base_offset) if len(replica.producers) else b""
        truncation = log.begin_restart(base_offset, producers)

        def complete() -> None:
            periods = log.append_times.between(0, log.append_times.end_offset)
            hidden_offset = replica.hidden_offset
            self._complete_truncation(truncation)
            log.append_times.adopt(0, periods)
            try:
                self._write_by_segment(data, headers, wall_ms, now_ms)
            finally:  # a full disk may take only some batches, or none
                log.advance_log_start(min(start_offset, log.log_end_offset))
                replica.hide_below(min(hidden_offset, log.log_end_offset))
                self.learn_high_watermark(start_offset)

        self._stream.truncate(self, truncation, complete)

    def _write(self, data: bytes, headers: Sequence[BatchHeader], wall_ms: int, now_ms: int) -> None:
        replica = self.replica
        log, first = replica.log, headers[0]
        if first.leader_epoch < self._unused_epoch_max and first.leader_epoch < (log.leader_epochs.latest or 0):
            probe("replication.follower.unused_epoch_dropped")
            # This replica led an epoch in which it wrote nothing, and these batches are from an older epoch.
            log.leader_epochs.truncate_from_end(log.log_end_offset)
        log.append(data, headers, now_ms=wall_ms, allow_gap=True)
        replica.replicated_record_count += replica.record_producers(data, headers, now_ms)
        replica.replicated_size_bytes += len(data)
        if not replica.is_dirty:
            replica.mark_dirty()

    def learn_high_watermark(self, high_watermark: int) -> None:
        """Adopt the leader's high watermark, up to the local log end offset."""
        if self.state.on_leader_high_watermark(high_watermark, self.replica.log.log_end_offset):
            self.replica.commit_to(self.state.high_watermark)

    def truncate_to(self, offset: int) -> None:
        """Start truncating the log to `offset`. Raises `LogClusterError` if the log has failed."""
        if (truncation := self.replica.begin_truncation(offset)) is not None:
            self._stream.truncate(self, truncation, partial(self._complete_truncation, truncation))

    def discard_log(self, offset: int, producers: bytes = b"") -> None:
        """Start discarding the whole log, to continue at `offset`. Raises as `truncate_to`.

        Args:
            producers: the leader's snapshot of the producer state below `offset`, if there is any.
        """
        truncation = self.replica.log.begin_restart(offset, producers)
        self._stream.truncate(self, truncation, partial(self._complete_truncation, truncation))

    def _complete_truncation(self, truncation: Truncation) -> None:
        self.state.on_truncated(self.replica.complete_truncation(truncation))

    def check(self) -> None:
        """See `Role`."""
        self.state.check(self.replica.log.log_end_offset)

    def describe(self) -> str:
        """See `Role`."""
        return self.state.describe()
