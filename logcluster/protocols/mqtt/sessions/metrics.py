"""Metrics of the MQTT shards that this broker leads."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.model.errors import LogClusterError
from logcluster.node.metrics.exposition import Sink
from logcluster.protocols.mqtt.sessions.host import MqttHost

SAMPLE_INTERVAL_MS: Final = 15_000
DROP_CAUSES: Final = ("queue_full", "session_ended", "expired", "invalid_record", "refused")


class MqttSessionSource:
    """Reports the sessions at scrape time. The lag is sampled by `run`."""

    def __init__(self, host: MqttHost) -> None:
        self._host = host
        self._clock = host.access.environment.clock
        self._lag = 0

    def collect(self, sink: Sink) -> None:
        """Put them."""
        shards = [listeners.shard.sessions for listeners in self._host.served.values()]
        connected, shared = sum(one.connected_count for one in shards), sum(len(one.shared) for one in shards)
        disconnected = sum(len(one.by_client_id) for one in shards) - connected - shared
        for state, count in (("connected", connected), ("disconnected", disconnected), ("shared", shared)):
            sink.put("logcluster_mqtt_sessions", count, state)
        sink.put("logcluster_mqtt_subscriptions", sum(one.index.count for one in shards) - shared)
        sink.put("logcluster_mqtt_queued_messages", sum(one.host.queued_count for one in shards))
        sink.put("logcluster_mqtt_queued_bytes", sum(one.host.queued_bytes for one in shards))
        for cause in DROP_CAUSES:
            count = self._host.dropped_before[cause] + sum(one.host.dropped[cause] for one in shards)
            sink.put("logcluster_mqtt_dropped_messages_total", count, cause)

    def collect_samples(self, sink: Sink) -> None:
        """Put the last results of `run`."""
        sink.put("logcluster_mqtt_dispatch_lag_records", self._lag if self._host.served else 0)
        sink.put("logcluster_mqtt_retained_messages", 0 if self._host.keeper is None else self._host.keeper.count)

    async def run(self) -> None:
        """Sample for ever. A value that cannot be read stays as it was."""
        while True:
            await self._clock.sleep_ms(SAMPLE_INTERVAL_MS)
            with suppress(LogClusterError):
                await self._measure_lag()

    async def _measure_lag(self) -> None:
        access, served = self._host.access, self._host.served
        is_following = any(listeners.shard.following.is_on for listeners in served.values())
        ends = await access.reads.ends(access.topics.topics) if is_following else {}
        lags = [
            sum(max(0, ends.get(key, 0) - offset) for key, offset in following.cursors.offsets.items() if offset >= 0)
            for listeners in served.values()
            if (following := listeners.shard.following).is_on
        ]
        self._lag = max(lags, default=0)
