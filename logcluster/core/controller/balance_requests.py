"""The requests about decommissions and rebalances: those of operators, and those of the controller's own balancer."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from logcluster.model.ids import TopicId
from logcluster.model.moves import MoveOrigin


@dataclass(frozen=True, slots=True, kw_only=True)
class DecommissionBroker:
    """Start, change or cancel a decommission.

    Args:
        throttle_bytes_per_second: None keeps the throttle of a decommission in progress.
        voter_count: the size of the quorum; the active controller fills it in.
    """

    broker_id: int
    cancel: bool = False
    validate_only: bool = False
    throttle_bytes_per_second: int | None = None
    allow_data_loss: bool = False
    voter_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalanceCluster:
    """Start, change or cancel a rebalance.

    Args:
        throttle_bytes_per_second: None keeps the throttle of a rebalance in progress.
        is_automatic: the balancer starts it for a new broker.
    """

    cancel: bool = False
    validate_only: bool = False
    throttle_bytes_per_second: int | None = None
    is_automatic: bool = False


@dataclass(frozen=True, slots=True)
class DescribeBalance:
    """Report the state of the balancer. It changes nothing, and the state machine never sees it."""


class MoveStart(NamedTuple):
    """A planned move. It is skipped unless the partition still has the `original` replicas."""

    topic_id: TopicId
    partition: int
    original: tuple[int, ...]
    target: tuple[int, ...]
    origin: MoveOrigin
    throttle_bytes_per_second: int


class Takeover(NamedTuple):
    """`broker_id` leads a partition whose records an operator has given up, with whatever records it has."""

    topic_id: TopicId
    partition: int
    broker_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AdvanceBalance:
    """One step of the balancer. The controller skips every part that the current state no longer justifies.

    Args:
        cancels: moves of the balancer whose target is unavailable.
        returned: brokers whose permission to lose data lapses, because they are back.
        removed: a broker whose decommission is complete.
    """

    starts: tuple[MoveStart, ...] = ()
    cancels: tuple[tuple[TopicId, int], ...] = ()
    takeovers: tuple[Takeover, ...] = ()
    returned: tuple[int, ...] = ()
    removed: int | None = None
    ends_rebalance: bool = False


BalanceRequest = DecommissionBroker | RebalanceCluster | AdvanceBalance
