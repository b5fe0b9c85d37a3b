"""Detects whether the transactions of a producer follow one another without long pauses, in the same partitions.

The coordinator then starts the next transaction on those partitions implicitly, which saves a round trip. In return,
the producer either starts it soon or notifies the coordinator of a fresh start. Pure; times are monotonic.
"""

from __future__ import annotations

from logcluster.model.limits import TRANSACTION_PAUSE_MS_MAX
from logcluster.model.transactions import TransactionIdentity

Place = tuple[str, bytes, int]
"""Topic, topic id and partition."""


class Continuity:
    """Tracks whether the next transaction of a producer can continue the previous one."""

    def __init__(self) -> None:
        self._last: TransactionIdentity | None = None
        self._ended_ms = 0
        self._places: frozenset[Place] = frozenset()
        self._follows = False
        """The open transaction began soon after the last one."""
        self._is_promised = False

    def must_resume(self, now_ms: int) -> bool:
        """A transaction begins; returns whether too late for what the coordinator was told."""
        self._follows = self._last is not None and now_ms - self._ended_ms < TRANSACTION_PAUSE_MS_MAX
        return self._is_promised and not self._follows

    def resumed(self) -> None:
        """The coordinator has begun anew."""
        self._is_promised = False

    def ends(self, transaction: TransactionIdentity, places: frozenset[Place], now_ms: int) -> bool:
        """A transaction that wrote to these places is to end; returns whether the next one will continue it.

        Asked again about the same one, it answers the same.
        """
        if transaction != self._last:
            self._is_promised = self._follows and bool(places) and places == self._places
            self._last, self._places, self._ended_ms = transaction, places, now_ms
        return self._is_promised
