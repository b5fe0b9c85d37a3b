"""Failed authentications, counted, and told in the log so seldom that nobody can flood it."""

from __future__ import annotations

from collections import Counter
from typing import Final

from logcluster.broker.authentication.identity import Peer
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

TOLD_INTERVAL_MS: Final = 60_000
"""So often for each address."""
TOLD_PER_INTERVAL_MAX: Final = 60
"""For all addresses together."""

log = get_logger("authentication")


class FailureLog:
    """Of one node."""

    def __init__(self, clock: Clock) -> None:
        self.totals: Counter[str] = Counter()
        """Since the start, by listener."""
        self._seldom = KeyedLogRateLimit(clock, TOLD_INTERVAL_MS, per_interval_max=TOLD_PER_INTERVAL_MAX)

    def failed(self, peer: Peer, user: str, reason: str) -> None:
        """An attempt proved nothing.

        Args:
            user: empty if there is none of the name.
        """
        self.totals[peer.listener] += 1
        if self._seldom.is_due(peer.address):
            log.warning(
                "authentication_failed",
                listener=peer.listener,
                address=peer.address,
                user=user,
                reason=reason,
                untold=self._seldom.take_untold(),
            )

    def refused(self, peer: Peer) -> None:
        """An attempt was not looked at, because too many failed before."""
        self.totals[peer.listener] += 1
        self._seldom.skip()
