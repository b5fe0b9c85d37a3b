"""The life of a pika client: it connects to any broker, declares everything it uses, and starts again after an error.

A topic exchange routes each message to one or all of the work queues. These dead-letter into one further queue.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

from chaos.workloads.amqp import DEAD_QUEUE, PREFIX, WORK_QUEUES, AmqpOptions, AmqpWorker
from chaos.workloads.worker import Positive
from logcluster.client.client import Client
from logcluster_sim.recording.voice import Voice

if TYPE_CHECKING:
    from chaos.foreign.pika_session import PikaSession

EXCHANGE: Final = f"{PREFIX}work"
DEAD_EXCHANGE: Final = f"{PREFIX}rejected"
EVERY_QUEUE: Final = "all"
POISON: Final = "!"
"""Ends the identifier of a message that consumers reject."""
RECONNECT_PAUSE_MS: Final = 100


class PikaOptions(AmqpOptions, frozen=True, kw_only=True):
    """`visit_ms`: the mean time until the client moves to another broker, so that restarted brokers get clients."""

    visit_ms: Positive = 20_000


class PikaWorker(AmqpWorker, ABC):
    """Runs `visit` on one connection after another."""

    @abstractmethod
    async def visit(self, session: PikaSession, voice: Voice, deadline_ms: float) -> None:
        """Use the session until the deadline or `is_over`. Raises `ConnectionError` if it ends earlier."""

    async def work(self, client: Client) -> None:
        from chaos.foreign.pika_session import PikaSession

        assert isinstance(self._common, PikaOptions)
        addresses = await self.addresses(client)
        while not self.is_over:
            host, port = self.rng.choice(addresses)
            session, voice = PikaSession(host, port, self.identity), self.voice()
            try:
                await session.open()
                await _declare(session)
                await self.visit(session, voice, self.clock.monotonic_ms() + self.pause_ms(self._common.visit_ms))
            except ConnectionError as error:
                self.writer.note("connection", f"{host}:{port}", str(error))
            finally:
                session.close()
                voice.abandon("the connection was closed")
                self.release(voice)
            await self.clock.sleep_ms(RECONNECT_PAUSE_MS)


async def _declare(session: PikaSession) -> None:
    channel = session.channel
    await session.call(channel.exchange_declare, EXCHANGE, "topic", durable=True)
    await session.call(channel.exchange_declare, DEAD_EXCHANGE, "fanout", durable=True)
    await session.call(channel.queue_declare, DEAD_QUEUE, durable=True)
    await session.call(channel.queue_bind, DEAD_QUEUE, DEAD_EXCHANGE)
    for queue in WORK_QUEUES:
        arguments = {"x-dead-letter-exchange": DEAD_EXCHANGE}
        await session.call(channel.queue_declare, queue, durable=True, arguments=arguments)
        for pattern in (f"{queue}.#", f"{EVERY_QUEUE}.*"):
            await session.call(channel.queue_bind, queue, EXCHANGE, pattern)
