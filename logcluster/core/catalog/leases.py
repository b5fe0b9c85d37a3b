"""Decides when a change is settled: every broker has applied it, or knows that its view may be stale.

A broker treats its view as current for `LEASE_MS` after it sent a poll that was granted a lease, or for
`FENCED_LEASE_MS` if it may have been fenced. The coordinator counts from its response, so its lease ends later.
A broker can be fenced for a broken connection, and suspects that only after a session timeout.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

LEASE_MS: Final = 10_000
"""Longer than a failover of the coordinator, during which no lease is renewed."""
FENCED_LEASE_MS: Final = 500


@dataclass(slots=True)
class _Lease:
    granted_ms: int
    applied: int = -1
    """The broker cannot be using a view from before this sequence."""
    sent: int = -1
    """The sequence that came with the last grant."""
    fenced_ms: int | None = None
    """When the broker was first seen fenced since the last grant."""


class Leases:
    """The leases of one leadership. Every broker may hold one from an earlier coordinator, granted until `began_ms`."""

    def __init__(self, began_ms: int, *, session_timeout_ms: int) -> None:
        self._began_ms, self._session_timeout_ms = began_ms, session_timeout_ms
        self._leases: dict[int, _Lease] = {}

    def acknowledge(self, broker_id: int, sequence: int) -> None:
        lease = self._of(broker_id)
        lease.applied = max(lease.applied, sequence)

    def grant(self, broker_id: int, sequence: int, now_ms: int) -> bool:
        """Grant a lease with a response that brings a broker to `sequence`, the latest change.

        A broker that has not applied the previous grant is refused, or it could delay a change forever.
        """
        lease = self._of(broker_id)
        if now_ms >= lease.granted_ms + LEASE_MS:
            lease.applied = sequence
        elif lease.applied < lease.sent:
            return False
        lease.granted_ms, lease.sent, lease.fenced_ms = now_ms, sequence, None
        return True

    def wait_ms(self, sequence: int, is_fenced: Mapping[int, bool], now_ms: int) -> int:
        """Return the time until a change is settled if no broker acknowledges it, or 0 if it is settled.

        Args:
            is_fenced: has every registered broker.
        """
        self.note_fencing(is_fenced, now_ms)
        ends_ms = [self._end_ms(lease) for broker_id in is_fenced if (lease := self._of(broker_id)).applied < sequence]
        return max([now_ms, *ends_ms]) - now_ms

    def note_fencing(self, is_fenced: Mapping[int, bool], now_ms: int) -> None:
        """Start the session timeout of the brokers that have been fenced since the last call."""
        for broker_id, fenced in is_fenced.items():
            lease = self._of(broker_id)
            if not fenced or lease.fenced_ms is None:
                lease.fenced_ms = now_ms if fenced else None

    def _end_ms(self, lease: _Lease) -> int:
        if lease.fenced_ms is None:
            return lease.granted_ms + LEASE_MS
        suspects_ms = min(lease.fenced_ms + self._session_timeout_ms, lease.granted_ms + LEASE_MS)
        return max(suspects_ms, lease.granted_ms + FENCED_LEASE_MS)

    def _of(self, broker_id: int) -> _Lease:
        if broker_id not in self._leases:
            self._leases[broker_id] = _Lease(self._began_ms)
        return self._leases[broker_id]
