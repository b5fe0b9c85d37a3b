"""Copies the users' sizes of retained messages from their shard into the pool of a broker that receives more."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.broker.mqtt.environment import MqttEnvironment
from logcluster.broker.mqtt.retained import RetainedClient
from logcluster.core.mqtt.budgets import check_room
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope

INTERVAL_MS: Final = 1_000


class RetainedUsage:
    """Applies `pools.mqtt_retained_bytes_max`. Like a storage quota, it lags behind the writes."""

    def __init__(self, environment: MqttEnvironment, retained: RetainedClient, scope: TaskScope) -> None:
        self._clock, self._retained, self._scope = environment.clock, retained, scope
        self._pool = environment.pools["mqtt_retained"]
        self._account = self._pool.account()
        self._is_wanted = self._is_polling = False

    def check(self, user: str, size_bytes: int) -> None:
        """Raise `MqttError` unless the user may retain another message."""
        self._is_wanted = True
        if not self._is_polling and not self._scope.is_closed:
            self._is_polling = True
            self._scope.spawn(self._poll(), name="retained-usage")
        check_room(self._pool, user, size_bytes)

    async def _poll(self) -> None:
        # Sizes that could refuse a message must not become stale.
        while self._is_wanted or self._pool.used_bytes > self._pool.bytes_max // 4:
            self._is_wanted = False
            with suppress(LogClusterError):
                if sizes := await self._retained.usage():
                    self._account.close()
                    self._account = self._pool.account()
                    for user, size_bytes in sizes.items():
                        self._account.add(user, size_bytes)
            await self._clock.sleep_ms(INTERVAL_MS)
        self._is_polling = False
