"""Copies the users' sizes of retained messages from their shard into the pool of a broker that receives more."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.protocols.mqtt.core.budgets import check_room
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.protocols.mqtt.sessions.retained import RetainedClient
from logcluster.runtime.scope import TaskScope

INTERVAL_MS: Final = 1_000
IDLE_INTERVALS: Final = 10
"""Without new messages, sizes that cannot refuse one are read this many times less often."""
LINGER_INTERVALS: Final = 30
"""The shard measures a message only at its next scan."""
SMALL_BYTES: Final = 1 * KIB
"""Messages up to this size usually replace a device's status, so they may overdraw the pool."""


class RetainedUsage:
    """Applies `pools.mqtt_retained_bytes_max`. Like a storage quota, it lags behind the writes."""

    def __init__(self, environment: MqttEnvironment, retained: RetainedClient, scope: TaskScope) -> None:
        self._clock, self._retained, self._scope = environment.clock, retained, scope
        self._pool = environment.pools["mqtt_retained"]
        self._account = self._pool.account()
        self._idle_count = 0
        self._is_polling = False

    def check(self, user: str, size_bytes: int, *, is_will: bool) -> None:
        """Raise `MqttError` unless the user may retain another message."""
        self._idle_count = 0
        if not self._is_polling and not self._scope.is_closed:
            self._is_polling = True
            self._scope.spawn(self._poll(), name="retained-usage")
        if size_bytes > SMALL_BYTES or not self._may_overdraw(user, is_will=is_will):
            check_room(self._pool, user, size_bytes)

    def _may_overdraw(self, user: str, *, is_will: bool) -> bool:
        """Wills get more, so that devices can still connect when messages have used up their overdraft."""
        pool = self._pool
        excess_bytes = max(pool.held_by(user) - pool.share_bytes, pool.used_bytes - pool.bytes_max)
        return excess_bytes < pool.bytes_max // (2 if is_will else 4)

    async def _poll(self) -> None:
        pool = self._pool
        while pool.used_bytes or self._idle_count <= LINGER_INTERVALS:
            is_due = self._idle_count % IDLE_INTERVALS == 0 or pool.used_bytes > pool.bytes_max // 4
            self._idle_count += 1
            with suppress(LogClusterError):
                if is_due and (sizes := await self._retained.usage()):
                    self._account.close()
                    self._account = pool.account()
                    for user, size_bytes in sizes.items():
                        self._account.add(user, size_bytes)
            await self._clock.sleep_ms(INTERVAL_MS)
        self._is_polling = False
