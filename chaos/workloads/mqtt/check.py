"""`mqtt-check`: waits until the subscribers have every acknowledged message, and records the content of the log topic.

It reads the histories of the other clients. The publishers have stopped by then. The checker gives the verdict.
"""

from __future__ import annotations

import asyncio
from typing import ClassVar, Final

from chaos.histories import events_of
from chaos.workloads.mqtt.devices import LOG_TOPIC, message_of
from chaos.workloads.worker import Count, Options, Positive, Worker
from logcluster.client.client import Client
from logcluster_sim.check.mqtt_checks import LOG_READER, Traffic

LOOK_MS: Final = 2_000


class MqttCheckOptions(Options, frozen=True, kw_only=True):
    """Options of `mqtt-check`.

    `acknowledged_min`: the messages of each QoS that every reader must have been due. `pause_ms_max`: how long a
    message may wait for its acknowledgement, and then for its delivery.
    """

    acknowledged_min: Count = 200
    pause_ms_max: Positive = 30_000
    timeout_ms: Positive = 60_000


class MqttCheckWorker(Worker):
    """Waits for the last messages, and reads the log."""

    options_type: ClassVar[type[Options]] = MqttCheckOptions

    async def work(self, client: Client) -> None:
        options = self._common
        assert isinstance(options, MqttCheckOptions)
        deadline_ms = self.clock.monotonic_ms() + options.timeout_ms
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms and await asyncio.to_thread(self._is_due):
            await self.rest(LOOK_MS)
        # Nothing is recorded before the read is complete, because an error starts it again.
        async with client.consumer(LOG_TOPIC, start="earliest", until="end") as consumer:
            records = [record async for record in consumer]
        voice = self.voice()
        for record in records:
            message = message_of((record.key or b"").decode(errors="replace"), record.value or b"")
            voice.mark("mqtt_receive", message, reader=LOG_READER, partition=record.partition, offset=record.offset)
        voice.mark("mqtt_end", options.acknowledged_min, pause_ms_max=options.pause_ms_max)
        self.is_complete = True

    def _is_due(self) -> bool:
        return any(Traffic.of(events_of(self.writer.path.parent.glob("*.jsonl"))).missing())
