"""How long brokers or connections have been absent. One that is only paused or cut off may still have its clients."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping

from logcluster.core.metadata.registrations import BrokerRegistration


class Absences[Key: Hashable]:
    """Times each absence from the moment that the observer learned of it.

    Attributes:
        grace_ms: the time after which the clients of an absent party count as gone.
    """

    def __init__(self, grace_ms: int) -> None:
        self.grace_ms = grace_ms
        self._since_ms: dict[Key, int] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._since_ms

    def follow(self, absent: Iterable[Key], now_ms: int) -> None:
        """Note all that are absent now."""
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in absent}

    def end(self, key: Key) -> None:
        """Note a return."""
        self._since_ms.pop(key, None)

    def restart(self, now_ms: int) -> None:
        """The observer is out of contact itself, so it may have missed a return."""
        self._since_ms = dict.fromkeys(self._since_ms, now_ms)

    def duration_ms(self, key: Key, now_ms: int) -> int:
        """Return the length of an absence, or 0 if there is none."""
        return now_ms - self._since_ms.get(key, now_ms)

    def is_overdue(self, key: Key, now_ms: int) -> bool:
        """Whether an absence has lasted for the whole grace period."""
        # ablation exclusive-queue-grace: key in self
        return key in self and self.duration_ms(key, now_ms) >= self.grace_ms


def fenced_ids(brokers: Mapping[int, BrokerRegistration]) -> list[int]:
    return [broker_id for broker_id, broker in brokers.items() if broker.is_fenced]
