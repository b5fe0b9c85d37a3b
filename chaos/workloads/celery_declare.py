"""`celery-declare`: declares Celery's queue and its 28 delay levels, before any task is sent.

A worker declares them too, but a delayed task that is sent before it has finished is confirmed and unroutable.
"""

from __future__ import annotations

import asyncio
from typing import ClassVar

from chaos.workloads.amqp import TASK_QUEUE, AmqpOptions, AmqpWorker, url_of
from chaos.workloads.worker import Options
from logcluster.client.client import Client


class CeleryDeclareWorker(AmqpWorker):
    """Declares everything once."""

    options_type: ClassVar[type[Options]] = AmqpOptions

    async def work(self, client: Client) -> None:
        from chaos.foreign.celery_app import declare, make_app

        addresses = await self.addresses(client)
        await asyncio.to_thread(declare, make_app(TASK_QUEUE, url_of(addresses[0]), self.identity))
        self.is_complete = True
