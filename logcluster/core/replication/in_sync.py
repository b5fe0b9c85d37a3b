"""The values of the ISR protocol: a remote replica's progress, a proposed change, and the reaction to its response.

`core.replication.leader` makes the decisions, and the broker sends the requests. Sources: KIP-497 and Kafka's
Replica.scala (behavior only).
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass
from enum import Enum

from logcluster.model.disk_space_level import DiskSpaceLevel


class ReplicaProgress:
    """The progress that one follower has reported.

    `last_caught_up_ms` is the latest known time at which the replica had everything that the leader had *at that time*.
    To find it, the leader records its log end offset and the time (`target_offset`, `target_ms`), and keeps them until
    the replica reaches that offset. This is Kafka's previous-fetch rule, made independent of the number of reports in
    flight. Without it, a healthy follower would drop out of the ISR under steady writes, because it is never exactly at
    the log end offset.
    """

    __slots__ = (
        "broker_epoch",
        "broker_id",
        "deleted_offset",
        "disk_space",
        "is_copying",
        "is_subscribed",
        "last_caught_up_ms",
        "log_end_offset",
        "log_start_offset",
        "reported_offset",
        "target_ms",
        "target_offset",
    )

    def __init__(self, broker_id: int, *, last_caught_up_ms: int | None, target_offset: int, now_ms: int) -> None:
        self.broker_id = broker_id
        self.broker_epoch: int | None = None
        """The broker epoch of the reporting process. None until its first report in this leader epoch."""
        self.is_subscribed = False
        """Whether it is replicating now. If not, it falls out of sync even while nothing is written."""
        self.is_copying = False
        """Whether a move is still copying the log to it. Until then, it cannot join the ISR or delay a commit."""
        self.disk_space = DiskSpaceLevel.PLENTY
        """The level that it last reported."""
        self.reported_offset = 0
        self.log_end_offset = 0
        self.log_start_offset = 0
        self.deleted_offset = 0
        """It has confirmed, in its latest subscription, that the records below this offset are durably deleted."""
        self.last_caught_up_ms = last_caught_up_ms
        self.target_offset = target_offset
        self.target_ms = now_ms


class ProposalKind(Enum):
    """The reason for a change of the ISR."""

    EXPAND = "expand"
    SHRINK = "shrink"
    RECOVERED = "recovered"
    SETTLE = "settle"
    """Proposes the committed ISR unchanged. The new partition epoch fences delayed requests of earlier proposals."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IsrProposal:
    """An ISR change for the controller. `partition_epoch` is the version on which it is based."""

    kind: ProposalKind
    leader_epoch: int
    partition_epoch: int
    members: tuple[tuple[int, int], ...]
    """The broker ID and broker epoch of each member of the new ISR, in assignment order."""


class AlterReaction(Enum):
    """The action that the caller takes after the controller has responded to a proposal."""

    APPLIED = "applied"
    RETRY = "retry"
    WAIT_FOR_METADATA = "wait for metadata"
    ROLLED_BACK = "rolled back"
    SETTLE = "settle"
    """Rejected, but an earlier attempt may still be applied. Send the new `LeaderState.pending` instead."""
    IGNORED = "ignored"


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderSettings:
    """The inputs of the leader role other than the partition itself.

    Args:
        active_broker_epochs: the registration epochs of the brokers that are neither fenced nor shutting down. This is
            a live view that the caller keeps up to date.
        impaired: the brokers that join the ISR only while it is too small; also a live view.
    """

    local_broker_id: int
    local_broker_epoch: int
    min_in_sync_replicas: int
    replica_lag_time_ms_max: int
    active_broker_epochs: Mapping[int, int]
    impaired: Container[int] = ()
