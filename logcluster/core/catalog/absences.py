"""How long brokers have been fenced. A fenced broker may only be paused or cut off, and still have its clients."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.core.metadata.registrations import BrokerRegistration


class Absences:
    """Times each fenced broker from the moment that the observer learned of its fencing.

    Args:
        grace_ms: the time after which the clients of a fenced broker count as gone.
    """

    def __init__(self, grace_ms: int) -> None:
        self._grace_ms = grace_ms
        self._fenced_ms: dict[int, int] = {}

    def __contains__(self, broker_id: int) -> bool:
        return broker_id in self._fenced_ms

    def follow(self, brokers: Mapping[int, BrokerRegistration], now_ms: int) -> None:
        """Note the registrations of all brokers."""
        self._fenced_ms = {
            broker_id: self._fenced_ms.get(broker_id, now_ms)
            for broker_id, broker in brokers.items()
            if broker.is_fenced
        }

    def restart(self, now_ms: int) -> None:
        """The observer is out of contact itself, so it may have missed a broker's return."""
        self._fenced_ms = dict.fromkeys(self._fenced_ms, now_ms)

    def is_overdue(self, broker_id: int, now_ms: int) -> bool:
        """Whether a broker has been fenced for the whole grace period."""
        return broker_id in self._fenced_ms and now_ms - self._fenced_ms[broker_id] >= self._grace_ms
