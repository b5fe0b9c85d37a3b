"""`celery-send`: sends Celery tasks with confirms, some of them with a countdown."""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar, Final

from chaos.workloads.amqp import TASK_QUEUE, Address, AmqpOptions, AmqpWorker, begin_publish, url_of
from chaos.workloads.worker import Options, Positive, Probability
from logcluster.client.client import Client

RETRY_PAUSE_MS: Final = 100


class CelerySendOptions(AmqpOptions, frozen=True, kw_only=True):
    """Options of `celery-send`. `rate`: tasks per second."""

    rate: Positive = 20
    countdown_probability: Probability = 0.2
    countdown_s_max: Positive = 7


class CelerySendWorker(AmqpWorker):
    """Sends each task until it is confirmed, and moves to the next broker after an error."""

    options_type: ClassVar[type[Options]] = CelerySendOptions
    ends_with_faults: ClassVar[bool] = True

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._voice = self.voice()
        self._confirmed_count = 0

    async def work(self, client: Client) -> None:
        from amqp.exceptions import AMQPError, MessageNacked
        from kombu.exceptions import OperationalError

        addresses = await self.addresses(client)
        while not self.is_over:
            address = self.rng.choice(addresses)
            try:
                await self._send_to(address)
            except (AMQPError, MessageNacked, OperationalError, OSError) as error:
                self._voice.abandon(repr(error))
                self.writer.note("connection", url_of(address), repr(error))
                await self.rest(RETRY_PAUSE_MS)

    async def _send_to(self, address: Address) -> None:
        from chaos.foreign.celery_app import CONFIRM_TIMEOUT_S, TASK, make_app

        options = self._common
        assert isinstance(options, CelerySendOptions)
        app = make_app(TASK_QUEUE, url_of(address), self.identity)
        connection = app.connection_for_write(heartbeat=0)
        try:
            await asyncio.to_thread(connection.connect)
            while not self.is_over:
                message = f"{self.life}-{self._confirmed_count}"
                is_delayed = self.rng.random() < options.countdown_probability
                operation = begin_publish(self._voice, message, [TASK_QUEUE])
                await asyncio.to_thread(
                    app.tasks[TASK].apply_async,
                    [message],
                    countdown=self.rng.randint(1, options.countdown_s_max) if is_delayed else None,
                    connection=connection,
                    confirm_timeout=CONFIRM_TIMEOUT_S,
                )
                self._voice.ok(operation, message, is_delayed=is_delayed)
                self._confirmed_count += 1
                await self.rest(self.pause_ms(1_000 / options.rate))
        finally:
            connection.collect()
