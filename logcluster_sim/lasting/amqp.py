"""A stream of AMQP clients, which stay with a broker until it reports an error, disconnects or times out."""

from __future__ import annotations

from contextlib import closing
from typing import Any, Final

from pamqp import frame
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection, Queue
from pamqp.header import ContentHeader, ProtocolHeader

from logcluster_sim.lasting.socket import Socket
from logcluster_sim.lasting.stream import Stream
from logcluster_sim.process import Process
from logcluster_sim.simulated_node import SimulatedNode

FRAME_OVERHEAD_BYTES: Final = 8
PERSISTENT: Final = 2


class _Connection(Socket):
    def send(self, *frames: Any, channel: int = 1) -> None:
        self.transport.write(b"".join(frame.marshal(one, channel) for one in frames))

    async def call(self, expected: type, *frames: Any, channel: int = 1) -> Any:
        """Send any frames, and return the next one that arrives."""
        self.send(*frames, channel=channel)
        received = await self.receive(_take)
        if not isinstance(received, expected):
            raise ConnectionError(f"{type(received).__name__} {getattr(received, 'reply_text', '')}")
        return received

    async def open(self) -> None:
        await self.call(Connection.Start, ProtocolHeader(), channel=0)
        start = Connection.StartOk({"capabilities": {"consumer_cancel_notify": True}}, response="\0guest\0guest")
        tune = await self.call(Connection.Tune, start, channel=0)
        await self.call(Connection.OpenOk, Connection.TuneOk(1, tune.frame_max, 0), Connection.Open(), channel=0)
        await self.call(Channel.OpenOk, Channel.Open())


def _take(received: bytearray) -> object:
    size = FRAME_OVERHEAD_BYTES + int.from_bytes(received[3:7])
    if len(received) < size:
        return None
    data = bytes(received[:size])
    del received[:size]
    return frame.unmarshal(data)[2]


async def _connect(process: Process, broker: SimulatedNode) -> closing[_Connection]:
    return closing(await process.network.connect(_Connection, broker.amqp_endpoint, ssl_context=None))


class AmqpStream(Stream):
    """A publisher with confirms, and a consumer of a durable queue."""

    kind = "amqp"

    @staticmethod
    async def create_queue(process: Process, broker: SimulatedNode, name: str) -> None:
        with await _connect(process, broker) as connection:
            await connection.open()
            await connection.call(Queue.DeclareOk, Queue.Declare(queue=name, durable=True))

    async def write(self, broker: SimulatedNode) -> None:
        with await _connect(self.process, broker) as connection:
            await connection.open()
            await connection.call(Confirm.SelectOk, Confirm.Select())
            while True:
                message = await self.next_message()
                header = ContentHeader(0, len(message), Basic.Properties(delivery_mode=PERSISTENT))
                await connection.call(Basic.Ack, Basic.Publish(routing_key=self.name), header, ContentBody(message))
                self.acknowledged(message)

    async def read(self, broker: SimulatedNode) -> None:
        with await _connect(self.process, broker) as connection:
            await connection.open()
            await connection.call(Basic.QosOk, Basic.Qos(prefetch_count=1))
            await connection.call(Basic.ConsumeOk, Basic.Consume(queue=self.name))
            while True:
                delivery = await connection.call(Basic.Deliver)
                await connection.call(ContentHeader)
                self.delivered((await connection.call(ContentBody)).value)
                connection.send(Basic.Ack(delivery.delivery_tag))
