"""Checks, after the faults, that a waiting poll returns for each way in which a message becomes visible."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster_sim.check.sqs_book import Delivery, Queue
from logcluster_sim.workload.sqs.client import SqsClient

WAIT_S: Final = 20
SETTLE_MS: Final = 400
"""Long enough for a poll or a hang-up to reach the leader."""
WOKEN_MS_MAX: Final = 700
"""Shorter than the one-second timers that could hide a missing wake-up."""


class Waking:
    """One client acts on a new queue, while `poller` waits for it."""

    def __init__(self, poller: SqsClient, queue: Queue) -> None:
        self._poller = poller
        self._queue = queue

    async def run(self, actor: SqsClient) -> None:
        queue = self._queue

        async def send(delay_s: int | None = None) -> None:
            await actor.send_surely([actor.shared.message(queue, "only" if queue.is_fifo else None, delay_s)])

        await actor.create(queue, {"VisibilityTimeout": 60})
        await actor.receive(queue, {"WaitTimeSeconds": WAIT_S}, patience_ms=SETTLE_MS)  # must not get the message
        held = await self._expect("a send", send)
        held = await self._expect("a change to 0", lambda: actor.change_visibility(held, 0)) if held else []
        held = await self._expect("an expiry", lambda: actor.change_visibility(held, 1), 1_000) if held else []
        if held and queue.is_fifo:
            await send()
            held = await self._expect("the delete of its predecessor", lambda: actor.delete(held))
        elif held:
            await actor.delete(held)
            held = await self._expect("a delay", lambda: send(delay_s=1), 1_000)
        if held:
            await actor.delete(held)

    async def _expect(self, cause: str, act: Callable[[], Awaitable[None]], after_ms: int = 0) -> list[Delivery]:
        poller = self._poller
        poll = poller.process.spawn(poller.receive(self._queue, {"WaitTimeSeconds": WAIT_S}), name="poll")
        await poller.shared.world.sleep_ms(SETTLE_MS)
        await act()
        await asyncio.wait([poll], timeout=(after_ms + WOKEN_MS_MAX) / 1000)
        if poll.done() and poll.result():
            poller.shared.ledger.count("sqs.poll", "woken")
            return poll.result()
        poller.shared.report("sqs-not-woken", f"a poll of {self._queue.name} got nothing after {cause}")
        return []
