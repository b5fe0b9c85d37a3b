"""The follower of a partition: where it resumes, what it truncates, and what it knows to be committed.

After a leader change, the new leader keeps its whole log. Each follower subscribes with its log end offset and the
leader epoch of its last record. If that epoch ends earlier in the leader's log, or is missing from it, the leader
responds with its own largest epoch that is not newer, and the end offset of that epoch. The follower truncates to the
lower of the two logs' end offsets for that epoch (KIP-101). If it does not know the epoch, it truncates to the end of
its own largest older one (KIP-279). It then subscribes again, until the logs agree.

This removes only records that the new leader lacks. After a clean election, those were never committed (see `leader`).
If a truncation would nevertheless remove committed records, `guard` refuses it, unless an unclean election or
a rebuilt quorum has given them up.

A follower never truncates to its high watermark. That is the leader's, capped at the follower's log end offset, and it
arrives late: records above it may already be acknowledged. It decreases only with a truncation.

Related modules: `model.epochs` holds the epoch history, and `broker.replication.stream` communicates with the leader.
The rules are in docs/protocol/replication.md. An offset out of range is never fatal (KAFKA-7414).
"""

from __future__ import annotations

from dataclasses import dataclass

from logcluster.model.epochs import EpochEnd, LeaderEpochHistory
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """Where a follower resumes: its log end offset, and the leader epoch of its last record (None if there is none)."""

    fetch_offset: int
    last_epoch: int | None
    log_start_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Truncate:
    """Truncate the log to `offset` and subscribe again. Only an unclean election truncates below the high watermark."""

    offset: int
    is_below_high_watermark: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscardLog:
    """Discard the log and start at `offset`, because the leader no longer has the next records."""

    offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Resubscribe:
    """Subscribe again without any change, because the response is outdated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refuse:
    """Keep the log, because the leader lacks the committed records from `offset` on."""

    offset: int
    holds_leader_log: bool


FollowerDecision = Truncate | DiscardLog | Resubscribe | Refuse


class FollowerState:
    """The follower role of one partition in one leader epoch."""

    __slots__ = ("high_watermark", "leader_end_offset", "leader_epoch", "leader_id", "partition_epoch")

    def __init__(self, *, leader_id: int, leader_epoch: int, partition_epoch: int, high_watermark: int) -> None:
        self.leader_id = leader_id
        self.leader_epoch = leader_epoch
        self.partition_epoch = partition_epoch
        self.high_watermark = high_watermark
        self.leader_end_offset = 0
        """The last log end offset that the leader sent, used to calculate the lag."""

    def position(self, history: LeaderEpochHistory, *, log_start_offset: int, log_end_offset: int) -> Position:
        """Return the position to subscribe with.

        Its epoch is that of the last record in the log. The history may end with a newer epoch that has no records.
        """
        last_epoch = history.epoch_at(log_end_offset - 1) if log_end_offset > log_start_offset else None
        return Position(fetch_offset=log_end_offset, last_epoch=last_epoch, log_start_offset=log_start_offset)

    def on_leader_high_watermark(self, high_watermark: int, log_end_offset: int) -> bool:
        """Adopt the leader's high watermark, up to the local log end offset. Return whether it advanced."""
        known = min(high_watermark, log_end_offset)
        if known <= self.high_watermark:
            return False
        self.high_watermark = known
        return True

    def on_diverging_epoch(
        self, leader_end: EpochEnd, history: LeaderEpochHistory, *, log_start_offset: int, log_end_offset: int
    ) -> FollowerDecision:
        """Decide where to truncate, given the leader's end offset for the diverging epoch.

        The next subscription shows whether the logs then agree. Until they do, the caller must not adopt the leader's
        high watermark or log start offset.
        """
        offset, _ = history.truncation_offset(leader_end, log_end_offset)
        if offset < log_start_offset:
            probe("replication.follower.diverged_below_log_start")
            return DiscardLog(offset=leader_end.end_offset)
        if offset >= log_end_offset:
            probe("replication.follower.divergence_overtaken")
            return Resubscribe()
        probe("replication.follower.truncated_by_diverging_epoch")
        return self._truncate(offset)

    def on_out_of_range(
        self, *, leader_log_start_offset: int, leader_log_end_offset: int, log_end_offset: int
    ) -> FollowerDecision:
        """Decide how to continue when the fetch offset is outside the leader's log.

        A follower that is ahead truncates to the leader's log end offset. One that is behind restarts at the leader's
        log start offset. Otherwise, the response is outdated.
        """
        if log_end_offset > leader_log_end_offset:
            probe("replication.follower.truncated_beyond_leader_end")
            return self._truncate(leader_log_end_offset)
        if log_end_offset <= leader_log_start_offset:
            probe("replication.follower.restarted_at_leader_start")
            return DiscardLog(offset=leader_log_start_offset)
        return Resubscribe()

    def guard(
        self,
        decision: FollowerDecision,
        history: LeaderEpochHistory,
        *,
        log_start_offset: int,
        leader_log_end_offset: int,
        history_epoch: int,
    ) -> FollowerDecision:
        """Replace a decision that discards committed records with a refusal.

        Args:
            history_epoch: see `PartitionRegistration`. Records of earlier epochs may have been given up.
        """
        # ablation truncation-refused: True
        if not isinstance(decision, Truncate | DiscardLog):
            return decision
        if self.high_watermark <= max(decision.offset, log_start_offset):
            return decision
        if (history.epoch_at(self.high_watermark - 1) or 0) < history_epoch:
            return decision
        probe("replication.follower.truncation_refused")
        return Refuse(offset=decision.offset, holds_leader_log=leader_log_end_offset <= decision.offset)

    def on_truncated(self, log_end_offset: int) -> None:
        """Cap the high watermark at the new log end offset, after a truncation or restart."""
        self.high_watermark = min(self.high_watermark, log_end_offset)

    def on_metadata(self, *, partition_epoch: int) -> None:
        """Apply committed metadata of the same leader epoch. An older partition epoch is ignored."""
        self.partition_epoch = max(self.partition_epoch, partition_epoch)

    def _truncate(self, offset: int) -> Truncate:
        if offset < self.high_watermark:
            probe("replication.follower.truncated_below_high_watermark")
        return Truncate(offset=offset, is_below_high_watermark=offset < self.high_watermark)

    def check(self, log_end_offset: int) -> None:
        """Check the invariants that hold between calls.

        Raises:
            InvariantViolation: the high watermark is beyond the log.
        """
        if self.high_watermark > log_end_offset:
            raise InvariantViolation(
                "the high watermark must not exceed the log end offset",
                state=self.describe(),
                log_end_offset=log_end_offset,
            )

    def describe(self) -> str:
        """Describe the state in one line, for transcripts."""
        return (
            f"follower of {self.leader_id} epoch={self.leader_epoch}/{self.partition_epoch} hw={self.high_watermark} "
            f"leader_end={self.leader_end_offset}"
        )
