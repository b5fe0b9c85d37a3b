"""What operators have asked of the balancer. It is replicated, so any controller can continue the work."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from logcluster.model.moves import MoveOrigin


@dataclass(frozen=True, slots=True, kw_only=True)
class Decommission:
    """The removal of one broker.

    Attributes:
        directory_id: the broker's disk. Once the removal is complete, that disk may not register again.
        allow_data_loss: give up the records that only this broker has. It lapses if the broker returns.
        voter_count: the size of the quorum to maintain if the broker is a voter.
    """

    directory_id: bytes
    throttle_bytes_per_second: int = 0
    allow_data_loss: bool = False
    voter_count: int = 0
    is_complete: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BalanceIntents:
    """The requests to the balancer. The whole value is small, so one record replaces it.

    Attributes:
        decommissions: by broker ID; the completed ones are in the order of their completion.
        known_brokers: the brokers that were active when a rebalance started. Any other broker counts as new.
        paused: the origins for which no moves start, because an operator canceled one of their moves.
    """

    decommissions: Mapping[int, Decommission] = field(default_factory=dict)
    is_rebalancing: bool = False
    is_rebalance_canceled: bool = False
    rebalance_throttle_bytes_per_second: int = 0
    known_brokers: frozenset[int] = frozenset()
    paused: frozenset[MoveOrigin] = frozenset()

    @property
    def leaving(self) -> dict[int, Decommission]:
        """The decommissions in progress."""
        return {broker_id: one for broker_id, one in self.decommissions.items() if not one.is_complete}
