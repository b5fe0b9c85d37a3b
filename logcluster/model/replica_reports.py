"""What a broker tells the controller about a log whose partition has no leader, or a leader that lacks records."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaReport:
    """One replica's log.

    Attributes:
        partition_leader_epoch: the partition's leader epoch, for which alone the report holds.
        high_watermark: a lower bound; after a crash, it is the last checkpointed value.
        leader_epochs: the log's newest epochs with their start offsets. The last one may have written nothing.
        is_verified: the replica has been in sync since its broker's last unclean start.
        refuses: it does not follow the leader, which lacks records below this high watermark.
        holds_leader_log: the leader that it refuses had no record that this log lacks.
    """

    partition_leader_epoch: int
    end_offset: int
    high_watermark: int = 0
    leader_epochs: tuple[tuple[int, int], ...] = ()
    is_verified: bool = False
    refuses: bool = False
    holds_leader_log: bool = False

    @property
    def leader_epoch(self) -> int:
        """The newest epoch that the log knows, or -1."""
        return self.leader_epochs[-1][0] if self.leader_epochs else -1

    @property
    def last_epoch(self) -> int:
        """The epoch of the last record, or -1."""
        return next((epoch for epoch, start in reversed(self.leader_epochs) if start < self.end_offset), -1)
