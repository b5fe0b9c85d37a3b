"""Counts failed authentication attempts, and logs them at a limited rate so that they cannot flood the log."""

from __future__ import annotations

from collections import Counter
from typing import Final

from logcluster.broker.authentication.identity import Peer
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

LOG_INTERVAL_MS: Final = 60_000
"""So often for each address."""
LOG_PER_INTERVAL_MAX: Final = 60
"""For all addresses together."""

log = get_logger("authentication")


class FailureLog:
    """Counts and logs the failed authentication attempts of one node."""

    def __init__(self, clock: Clock) -> None:
        self.totals: Counter[str] = Counter()
        """Since the start, by listener."""
        self._rate_limit = KeyedLogRateLimit(clock, LOG_INTERVAL_MS, per_interval_max=LOG_PER_INTERVAL_MAX)

    def failed(self, peer: Peer, user: str, reason: str) -> None:
        """Count and log a failed attempt.

        Args:
            user: empty if no such user exists.
        """
        self.totals[peer.listener] += 1
        if self._rate_limit.is_due(peer.address):
            log.warning(
                "authentication_failed",
                listener=peer.listener,
                address=peer.address,
                user=user,
                reason=reason,
                untold=self._rate_limit.take_untold(),
            )

    def refused(self, peer: Peer) -> None:
        """Count an attempt that was rejected unchecked because too many earlier ones failed."""
        self.totals[peer.listener] += 1
        self._rate_limit.skip()
