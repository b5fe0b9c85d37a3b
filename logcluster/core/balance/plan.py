"""The inputs and the result of the planner, as plain values."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum
from typing import NamedTuple

from logcluster.model.balance import BlockCause, BrokerLoad
from logcluster.model.ids import TopicId


class Goal(IntEnum):
    """The reason for a move. A lower value takes precedence."""

    DECOMMISSION = 1
    REPLACE_DEAD = 2
    DIVERSITY = 3
    FULL_DISK = 4
    BALANCE = 5


class BrokerState(Enum):
    """How the planner treats a broker."""

    ONLINE = "online"
    OFFLINE = "offline"
    """Expected to return: it keeps its replicas and gets no new ones."""
    DECOMMISSIONING = "decommissioning"
    DEAD = "dead"
    """Offline for so long that its replicas are replaced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanBroker:
    """A registered broker.

    Attributes:
        may_lead: False while it is draining or its disk is full. Its preferred leaderships then stay as they are.
        used_bytes: everything on its disk, including the files of other programs.
        limit_bytes: no move may raise `used_bytes` above this.
    """

    broker_id: int
    state: BrokerState = BrokerState.ONLINE
    rack: str = ""
    machine: str = ""
    may_lead: bool = True
    disk_bytes: int
    used_bytes: int
    limit_bytes: int


class PlanPartition(NamedTuple):
    """A partition. During a move, `replicas` is the target, and the planner leaves the partition alone."""

    partition: int
    replicas: tuple[int, ...]
    size_bytes: int
    has_leader: bool = True
    is_moving: bool = False
    adding: tuple[int, ...] = ()


class PlanTopic(NamedTuple):
    """A topic with all its partitions.

    `elastic_factor` is the configured replication factor of an internal topic, and 0 for other topics. As when such a
    topic is created, its factor is limited by the number of brokers: a decommission lowers it, a rebalance raises it.
    """

    topic_id: TopicId
    partitions: Sequence[PlanPartition]
    elastic_factor: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanOptions:
    """The optional goals. The replicas of decommissioning and dead brokers always move.

    Attributes:
        rebalance: repair rack and machine violations, and even out replicas, disk use and preferred leaders.
        full_disk_percent: move replicas off disks that are fuller than this; 0 disables it.
    """

    rebalance: bool = False
    full_disk_percent: int = 0


class PlannedMove(NamedTuple):
    """A new assignment. `size_bytes` is the size of one replica."""

    topic_id: TopicId
    partition: int
    original: tuple[int, ...]
    target: tuple[int, ...]
    goal: Goal
    size_bytes: int

    @property
    def adding(self) -> tuple[int, ...]:
        """The brokers that must copy the partition; none if only the preferred leader changes."""
        return tuple(broker_id for broker_id in self.target if broker_id not in self.original)


class Blocked(NamedTuple):
    """A replica that has to leave `broker_id`, but cannot."""

    topic_id: TopicId
    partition: int
    broker_id: int
    cause: BlockCause


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The moves in order of precedence, what cannot move, and the load of each broker before and after."""

    moves: Sequence[PlannedMove]
    blocked: Sequence[Blocked]
    before: Sequence[BrokerLoad]
    after: Sequence[BrokerLoad]
    bytes_to_move: int
    reorder_count: int
    """The number of moves that only change the order of the replicas."""
    lowered_topic_ids: Sequence[TopicId]
