"""A partition's move to other brokers, as the metadata stores it."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum

from logcluster.model.text import list_text


class MoveOrigin(Enum):
    """Who started a move, and why."""

    OPERATOR = "operator"
    """A client requested this move."""
    DECOMMISSION = "decommission"
    """A broker is being decommissioned."""
    DEAD_BROKER = "dead-broker"
    """The replicas of a dead broker are being replaced."""
    FULL_DISK = "full-disk"
    """A broker's disk is nearly full."""
    REBALANCE = "rebalance"
    """The cluster is being rebalanced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionMove:
    """A change of a partition's replicas that is in progress (KIP-455)."""

    original: tuple[int, ...]
    """The replicas before the move, which a cancellation restores."""
    target: tuple[int, ...]
    """The replicas after the move, with the preferred leader first."""
    throttle_bytes_per_second: int = 0
    """The limit for copying to adding replicas that are not in sync. 0 is unlimited."""
    origin: MoveOrigin = MoveOrigin.OPERATOR
    """Who started the move, and why."""

    @property
    def adding(self) -> tuple[int, ...]:
        """The brokers that gain a replica."""
        return tuple(member for member in self.target if member not in self.original)

    @property
    def removing(self) -> tuple[int, ...]:
        """The brokers that lose their replica when the move completes."""
        return tuple(member for member in self.original if member not in self.target)

    @property
    def replicas(self) -> tuple[int, ...]:
        """The replicas during the move. The original ones come first, so the preferred leader does not change yet."""
        return self.original + self.adding


def name_brokers(broker_ids: Collection[int]) -> str:
    """`broker 1` or `brokers 1, 2`, for messages."""
    return list_text("broker", broker_ids)
