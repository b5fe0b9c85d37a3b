"""`amqp-check`: waits until the consumers have received every confirmed message, and records the required progress.

It reads the histories of the other clients. The publishers have stopped by then. The checker gives the verdict.
"""

from __future__ import annotations

import asyncio
from typing import ClassVar, Final

from chaos.histories import events_of
from chaos.workloads.amqp import DEAD_QUEUE, TASK_QUEUE, WORK_QUEUES
from chaos.workloads.worker import Count, Options, Positive, Worker
from logcluster.client.client import Client
from logcluster_sim.check.message_checks import Messages

LOOK_MS: Final = 2_000


class AmqpCheckOptions(Options, frozen=True, kw_only=True):
    """Options of `amqp-check`.

    `confirmed_min`: the messages that each of the `queues` must have had. `pause_ms_max`: how long any publisher or
    consumer may be without a confirm or a delivery.
    """

    queues: tuple[str, ...] = (*WORK_QUEUES, DEAD_QUEUE, TASK_QUEUE)
    confirmed_min: Count = 50
    pause_ms_max: Positive = 30_000
    timeout_ms: Positive = 60_000


class AmqpCheckWorker(Worker):
    """Waits for the last messages."""

    options_type: ClassVar[type[Options]] = AmqpCheckOptions

    async def work(self, client: Client) -> None:
        options = self._common
        assert isinstance(options, AmqpCheckOptions)
        deadline_ms = self.clock.monotonic_ms() + options.timeout_ms
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms and await asyncio.to_thread(self._is_due):
            await self.rest(LOOK_MS)
        required = dict.fromkeys(options.queues, options.confirmed_min)
        self.voice().mark("messages_end", required, pause_ms_max=options.pause_ms_max)
        self.is_complete = True

    def _is_due(self) -> bool:
        return bool(Messages.of(events_of(self.writer.path.parent.glob("*.jsonl"))).missing())
