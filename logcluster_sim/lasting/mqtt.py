"""A stream of MQTT clients, which stay with a broker until it reports an error, disconnects or times out."""

from __future__ import annotations

from contextlib import closing
from typing import Final

from logcluster_sim.check.mqtt_book import Content
from logcluster_sim.lasting.socket import Socket
from logcluster_sim.lasting.stream import RETRY_MS, Stream
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.mqtt.habits import NEVER_EXPIRES
from logcluster_sim.workload.mqtt.packets import FAILURE, SESSION_EXPIRY, Codec, Kind, Packet

KEEP_ALIVE_S: Final = 60
_CODEC: Final = Codec(is_v5=True)


class _Connection(Socket):
    async def call(self, expected: Kind, request: bytes = b"") -> Packet:
        self.transport.write(request)
        packet = await self.receive(_CODEC.take)
        if packet.kind is not expected or packet.reason >= FAILURE:
            raise ConnectionError(f"{packet.kind.name} with reason {packet.reason:#x}")
        return packet

    async def open(self, client_id: str, *, is_clean: bool) -> None:
        properties = {} if is_clean else {SESSION_EXPIRY: NEVER_EXPIRES}
        request = _CODEC.connect(
            client_id, is_clean=is_clean, keep_alive_s=KEEP_ALIVE_S, properties=properties, will=None, will_delay_s=0
        )
        await self.call(Kind.CONNACK, request)


class MqttStream(Stream):
    """A publisher, and a subscriber with a persistent session. Both use QoS 1."""

    kind = "mqtt"
    _is_subscribed = False

    async def write(self, broker: SimulatedNode) -> None:
        while not self._is_subscribed:
            await self.process.clock.sleep_ms(RETRY_MS)
        with closing(await self._connect(broker)) as connection:
            await connection.open(f"{self.name}-writer", is_clean=True)
            while True:
                content = Content(0, self.name.encode(), await self.next_message(), qos=1, retain=False)
                await connection.call(Kind.PUBACK, _CODEC.publish(content, 1, is_repeat=False))
                self.acknowledged(content.payload)

    async def read(self, broker: SimulatedNode) -> None:
        with closing(await self._connect(broker)) as connection:
            await connection.open(f"{self.name}-reader", is_clean=False)
            if not self._is_subscribed:
                await connection.call(Kind.SUBACK, _CODEC.subscribe(1, self.name.encode(), qos=1, identifier=1))
                self._is_subscribed = True
            while True:
                packet = await connection.call(Kind.PUBLISH)
                self.delivered(packet.payload)
                connection.transport.write(_CODEC.acknowledgement(Kind.PUBACK, packet.packet_id))

    async def _connect(self, broker: SimulatedNode) -> _Connection:
        return await self.process.network.connect(_Connection, broker.mqtt_endpoint, ssl_context=None)
