"""What the controller reports about decommissions and rebalances."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

DECOMMISSIONED_FILE: Final = "decommissioned"
"""The file that a decommissioned node leaves in its data directory."""
REUSE_HINT: Final = "to add a broker with this ID again, start it with an empty data directory"


class BlockCause(StrEnum):
    """Why a replica cannot leave its broker."""

    TOO_FEW_BROKERS = "too_few_brokers"
    """Every broker that stays already has a replica of the partition."""
    NO_ROOM = "no_room"
    """No broker that could take the replica has enough disk space."""
    RACK_RULE = "rack_rule"
    """The brokers that would keep the replicas in different racks or machines are offline or have no room."""
    BROKERS_OFFLINE = "brokers_offline"
    """Every broker that could take the replica is offline."""
    ONLY_REPLICA_OFFLINE = "only_replica_offline"
    """The partition has no leader to copy from, because every replica with all its records is offline."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedPartition:
    """A partition with a replica that has to move, but cannot."""

    topic: str
    """The name of the topic."""
    partition: int
    """The partition number."""
    broker_id: int
    """The broker that the replica has to leave."""
    cause: BlockCause
    """Why it cannot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerLoad:
    """What one broker hosts."""

    broker_id: int
    """The broker's ID."""
    replicas: int
    """The number of replicas."""
    leaders: int
    """The number of partitions of which it is the preferred leader."""
    size_bytes: int
    """The total size of the replicas."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancePlan:
    """What a decommission or a rebalance moves, estimated from the current sizes."""

    is_started: bool = False
    """Whether the controller carries out the plan. False after a dry run, and if too few brokers would remain."""
    moves: int = 0
    """The number of partitions that get new replicas."""
    leader_changes: int = 0
    """The number of partitions that get only another preferred leader, which copies nothing."""
    bytes_to_move: int = 0
    """The number of bytes to copy."""
    before: tuple[BrokerLoad, ...] = ()
    """The load of each broker, counting moves in progress as complete."""
    after: tuple[BrokerLoad, ...] = ()
    """The load of each broker after the plan."""
    blocked: tuple[BlockedPartition, ...] = ()
    """The partitions that cannot move; at most 1,000."""
    blocked_count: int = 0
    """The number of partitions that cannot move, including those that `blocked` omits."""
    lowered_topics: tuple[str, ...] = ()
    """The internal topics that lose a replica, because fewer brokers remain than they have replicas."""
    voters_before: tuple[int, ...] = ()
    """The voters of the metadata quorum."""
    voters_after: tuple[int, ...] = ()
    """The expected voters after the plan."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DecommissionStatus:
    """The progress of one decommission."""

    broker_id: int
    """The broker's ID."""
    is_complete: bool = False
    """Whether the broker has left the cluster."""
    replicas: int = 0
    """The number of replicas that it still hosts."""
    throttle_bytes_per_second: int = 0
    """The throttle of its moves; 0 means unlimited."""
    waiting_for: str = ""
    """What delays the decommission, apart from blocked partitions; empty if nothing does."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BalanceStatus:
    """The state of the controller's balancer."""

    decommissions: tuple[DecommissionStatus, ...] = ()
    """The decommissions in progress, and the completed ones whose broker ID has not been reused."""
    is_rebalancing: bool = False
    """Whether a rebalance is in progress."""
    is_rebalance_canceled: bool = False
    """Whether the latest rebalance was canceled."""
    rebalance_waiting_for: str = ""
    """What delays the rebalance; empty if nothing does."""
    paused: tuple[str, ...] = ()
    """The origins, such as `decommission`, for which no moves start because an operator canceled one."""
    moves_running: int = 0
    """The number of the balancer's moves in progress."""
    moves_waiting: int = 0
    """The number of planned moves that have not started."""
    bytes_remaining: int = 0
    """The number of bytes that the running and the waiting moves still have to copy."""
    blocked: tuple[BlockedPartition, ...] = ()
    """The partitions that cannot move; at most 1,000."""
    blocked_count: int = 0
    """The number of partitions that cannot move, including those that `blocked` omits."""

    @property
    def is_idle(self) -> bool:
        """Whether nothing is in progress, blocked or paused."""
        is_leaving = any(not one.is_complete for one in self.decommissions)
        return not (is_leaving or self.is_rebalancing or self.moves_running or self.blocked_count or self.paused)
