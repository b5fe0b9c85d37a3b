"""Tracks the brokers that throttle this client. The client pauses its requests to them and logs a periodic warning."""

from __future__ import annotations

import logging
from typing import Final

from logcluster.model.errors import LogClusterError, Overloaded
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.log_rate_limit import LogRateLimit

logger = logging.getLogger("logcluster.client")

LOG_INTERVAL_MS: Final = 60_000


class Throttling:
    """The time at which each broker accepts the next request.

    Args:
        doing: the throttled activity for messages, "reads" or "writes".
    """

    def __init__(self, clock: Clock, *, doing: str) -> None:
        self._clock = clock
        self._doing = doing
        self._until_ms: dict[int, int] = {}
        self._log_limit = LogRateLimit(clock, LOG_INTERVAL_MS)
        self.error = Overloaded(
            f"the broker is throttling this client, which {doing} more than its quota allows",
            hint="`logcluster quota ls` shows the quotas",
        )
        """Why something waits."""

    def slow_down(self, broker_id: int, throttle_ms: int) -> None:
        """The broker is to be asked for nothing for so long."""
        if throttle_ms <= 0:
            return
        probe("client.throttling.slowed_down")
        until_ms = self._clock.monotonic_ms() + throttle_ms
        self._until_ms[broker_id] = max(until_ms, self._until_ms.get(broker_id, 0))
        if self._log_limit.is_due():
            logger.warning(
                "broker %d is throttling this client for %d ms: it %s more than its quota allows",
                broker_id,
                throttle_ms,
                self._doing,
            )

    def quiet_until_ms(self, broker_id: int) -> int:
        """When the broker may be asked again; 0 if it has not slowed this client down."""
        return self._until_ms.get(broker_id, 0) if self._until_ms else 0


def retry_after_ms(error: LogClusterError) -> int:
    """How long to wait before another attempt, if the broker has said that; otherwise 0."""
    if not isinstance(error, Overloaded):
        return 0
    try:
        return int(str(error.facts.get("retry_after_ms", 0)))
    except ValueError:
        return 0
