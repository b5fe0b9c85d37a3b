"""The decisions of a partition's follower: where it resumes, what it truncates, and what it knows to be committed.

Truncation uses only leader epochs, never the high watermark (KIP-101). If the follower does not know the leader's
epoch, it truncates to the end of its largest smaller epoch and sends its position again (KIP-279). The high watermark
is the leader's, limited to this log's end. It decreases only together with a truncation, which
`guard` allows only after an unclean election.

Related modules: `model.epochs` holds the history, and `broker.replication.stream` communicates with the leader. The
rules are in docs/protocol/replication.md. An offset out of range is never fatal (KAFKA-7414).
"""

from __future__ import annotations

from dataclasses import dataclass

from logcluster.model.epochs import EpochEnd, LeaderEpochHistory
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """The position from which a follower fetches: its log end, and the epoch of its last record (None for an empty
    log).
    """

    fetch_offset: int
    last_epoch: int | None
    log_start_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Truncate:
    """Truncate the log to `offset` and subscribe again. `is_below_high_watermark` occurs only after an unclean
    election.
    """

    offset: int
    is_below_high_watermark: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Restart:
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


FollowerDecision = Truncate | Restart | Resubscribe | Refuse


class FollowerState:
    """The follower role of one partition in one leader epoch."""

    __slots__ = ("high_watermark", "leader_end_offset", "leader_epoch", "leader_id", "partition_epoch")

    def __init__(self, *, leader_id: int, leader_epoch: int, partition_epoch: int, high_watermark: int) -> None:
        self.leader_id = leader_id
        self.leader_epoch = leader_epoch
        self.partition_epoch = partition_epoch
        self.high_watermark = high_watermark
        self.leader_end_offset = 0
        """The leader's log end as last heard, for lag."""

    def position(self, history: LeaderEpochHistory, *, log_start_offset: int, log_end_offset: int) -> Position:
        """Say where to go on.

        The epoch is that of the last record *in the log*: an epoch assigned at the log end wrote nothing yet.
        """
        last_epoch = history.epoch_at(log_end_offset - 1) if log_end_offset > log_start_offset else None
        return Position(fetch_offset=log_end_offset, last_epoch=last_epoch, log_start_offset=log_start_offset)

    def on_leader_high_watermark(self, high_watermark: int, log_end_offset: int) -> bool:
        """Learn what is committed; returns whether this replica's knowledge moved. It never goes back."""
        known = high_watermark if high_watermark < log_end_offset else log_end_offset
        if known <= self.high_watermark:
            return False
        self.high_watermark = known
        return True

    def on_diverging_epoch(
        self, leader_end: EpochEnd, history: LeaderEpochHistory, *, log_start_offset: int, log_end_offset: int
    ) -> FollowerDecision:
        """The leader's history differs after `leader_end`: find the cut. Whether it was final shows when asking again.

        Neither the high watermark nor the log start may be taken from such an answer.
        """
        offset, _ = history.truncation_offset(leader_end, log_end_offset)
        if offset < log_start_offset:
            probe("replication.follower.diverged_below_log_start")
            return Restart(offset=leader_end.end_offset)
        if offset >= log_end_offset:
            probe("replication.follower.divergence_overtaken")
            return Resubscribe()
        probe("replication.follower.truncated_by_diverging_epoch")
        return self._truncate(offset)

    def on_out_of_range(
        self, *, leader_log_start_offset: int, leader_log_end_offset: int, log_end_offset: int
    ) -> FollowerDecision:
        """The leader has nothing at this log's end: cut to its end, or start over at its start, or it was a race."""
        if log_end_offset > leader_log_end_offset:
            probe("replication.follower.truncated_beyond_leader_end")
            return self._truncate(leader_log_end_offset)
        if log_end_offset <= leader_log_start_offset:
            probe("replication.follower.restarted_at_leader_start")
            return Restart(offset=leader_log_start_offset)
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
        if not isinstance(decision, Truncate | Restart):
            return decision
        if self.high_watermark <= max(decision.offset, log_start_offset):
            return decision
        if (history.epoch_at(self.high_watermark - 1) or 0) < history_epoch:
            return decision
        probe("replication.follower.truncation_refused")
        return Refuse(offset=decision.offset, holds_leader_log=leader_log_end_offset <= decision.offset)

    def on_truncated(self, log_end_offset: int) -> None:
        """The log was cut or restarted; nothing beyond its end is known to be committed here."""
        self.high_watermark = min(self.high_watermark, log_end_offset)

    def on_metadata(self, *, partition_epoch: int) -> None:
        """Committed metadata of the same leader epoch; an older version is ignored."""
        self.partition_epoch = max(self.partition_epoch, partition_epoch)

    def _truncate(self, offset: int) -> Truncate:
        if offset < self.high_watermark:
            probe("replication.follower.truncated_below_high_watermark")
        return Truncate(offset=offset, is_below_high_watermark=offset < self.high_watermark)

    def check(self, log_end_offset: int) -> None:
        """Check everything that must hold between calls.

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
        """One line for transcripts."""
        return (
            f"follower of {self.leader_id} epoch={self.leader_epoch}/{self.partition_epoch} hw={self.high_watermark} "
            f"leader_end={self.leader_end_offset}"
        )
