"""`amqp-publish`: publishes bursts of messages with pika, and sends again what was not confirmed."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from chaos.workloads.amqp import DEAD_QUEUE, PREFIX, WORK_QUEUES, begin_publish
from chaos.workloads.amqp_pika import EVERY_QUEUE, EXCHANGE, POISON, PikaOptions, PikaWorker
from chaos.workloads.worker import Count, Options, Positive, Probability
from logcluster_sim.recording.voice import Operation, Voice

if TYPE_CHECKING:
    from chaos.foreign.pika_session import PikaSession


class AmqpPublishOptions(PikaOptions, frozen=True, kw_only=True):
    """Options of `amqp-publish`. `rate`: messages per second. `poison_probability`: that consumers reject a message.

    `delay_ms_max`: if set, the messages first wait in a delayed-message exchange.
    """

    rate: Positive = 50
    burst_messages_max: Positive = 10
    unconfirmed_max: Positive = 200
    poison_probability: Probability = 0.05
    every_queue_probability: Probability = 0.1
    delay_ms_max: Count = 0


class AmqpPublishWorker(PikaWorker):
    """Publishes with confirms, without waiting for each one."""

    options_type: ClassVar[type[Options]] = AmqpPublishOptions
    ends_with_faults: ClassVar[bool] = True

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._count = 0
        self._unconfirmed: dict[str, tuple[str, list[str]]] = {}
        """The routing key and the expected queues of each message."""

    @property
    def options(self) -> AmqpPublishOptions:
        options = self._common
        assert isinstance(options, AmqpPublishOptions)
        return options

    async def visit(self, session: PikaSession, voice: Voice, deadline_ms: float) -> None:
        options = self.options
        in_flight: dict[int, Operation] = {}
        await session.call(session.channel.confirm_delivery, partial(self._on_confirm, voice, in_flight))
        exchange = f"{PREFIX}later" if options.delay_ms_max else EXCHANGE
        if options.delay_ms_max:
            arguments = {"x-delayed-type": "fanout"}
            await session.call(
                session.channel.exchange_declare, exchange, "x-delayed-message", durable=True, arguments=arguments
            )
            await session.call(session.channel.exchange_bind, EXCHANGE, exchange)
        delivery_tag = 0
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms:
            session.check()
            count = self.rng.randint(1, options.burst_messages_max)
            for _ in range(min(count, options.unconfirmed_max - len(self._unconfirmed))):
                self._add_message()
            sent = {operation.value for operation in in_flight.values()}
            for message, (routing_key, queues) in self._unconfirmed.items():
                if message not in sent:
                    delivery_tag += 1
                    in_flight[delivery_tag] = begin_publish(voice, message, queues)
                    headers = {"x-delay": self.rng.randint(1, options.delay_ms_max)} if options.delay_ms_max else None
                    session.publish(exchange, routing_key, message.encode(), headers)
            await self.rest(self.pause_ms(1_000 * count / options.rate))

    def _add_message(self) -> None:
        self._count += 1
        message, queue = f"{self.life}-{self._count}", self.rng.choice(WORK_QUEUES)
        if self.rng.random() < self.options.every_queue_probability:
            self._unconfirmed[message] = (f"{EVERY_QUEUE}.{self._count}", list(WORK_QUEUES))
        elif self.rng.random() < self.options.poison_probability:
            self._unconfirmed[message + POISON] = (f"{queue}.{self._count}", [queue, DEAD_QUEUE])
        else:
            self._unconfirmed[message] = (f"{queue}.{self._count}", [queue])

    def _on_confirm(self, voice: Voice, in_flight: dict[int, Operation], frame: Any) -> None:
        method = frame.method
        last = method.delivery_tag
        for delivery_tag in [tag for tag in in_flight if tag <= last] if method.multiple else [last]:
            operation = in_flight.pop(delivery_tag)
            if method.NAME == "Basic.Ack":
                voice.ok(operation, operation.value)
                del self._unconfirmed[operation.value]
            else:
                voice.doubted(operation, "the broker sent basic.nack")
