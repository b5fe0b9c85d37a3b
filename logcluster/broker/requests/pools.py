"""The pools of one broker, and the log event and counter for every refusal by a limit."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, ItemsView
from typing import Final

from logcluster.config.pools import SHARE_DIVISORS, PoolsSection
from logcluster.core.rights.pools import Pool
from logcluster.model.abbreviation import abbreviated
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

log = get_logger("quotas")

LOG_INTERVAL_MS: Final = 60_000
LOGGED_PER_INTERVAL_MAX: Final = 100
_DEFAULTS: Final = PoolsSection()


class Pools:
    """Holds one `Pool` for each setting of `PoolsSection`.

    Attributes:
        has_shares: returns whether the cluster has users.
        refusals: the number of refusals by the name of the limit.
    """

    def __init__(
        self, clock: Clock, section: PoolsSection = _DEFAULTS, *, has_shares: Callable[[], bool] = lambda: True
    ) -> None:
        self.has_shares = has_shares
        self._pools = {
            name: Pool(
                f"pools.{name}_bytes_max",
                size,
                has_shares=has_shares,
                on_refused=self.report,
                share_divisor=SHARE_DIVISORS.get(name, 2),
            )
            for name, size in section.sizes().items()
        }
        self.refusals = Counter({pool.limit: 0 for pool in self._pools.values()})
        self._rate_limit = KeyedLogRateLimit(clock, LOG_INTERVAL_MS, per_interval_max=LOGGED_PER_INTERVAL_MAX)

    def __getitem__(self, name: str) -> Pool:
        return self._pools[name]

    def items(self) -> ItemsView[str, Pool]:
        return self._pools.items()

    def resize(self, section: PoolsSection) -> None:
        """Apply new sizes. What users already hold stays."""
        for name, size in section.sizes().items():
            self._pools[name].bytes_max = size

    def report(self, limit: str, user: str) -> None:
        """Count and log a refusal. `limit` is a metric label: the name of a setting, or another constant."""
        self.refusals[limit] += 1
        if self._rate_limit.is_due((limit, user)):
            log.warning("limit_reached", limit=limit, principal=abbreviated(user), total=self.refusals[limit])
