"""`sqs-send`: sends batches until they are acknowledged. It delays some, and repeats some acknowledged FIFO batches."""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar, Final

from chaos.workloads.sqs.queues import (
    FIFO,
    REDRIVEN,
    RETRY_PAUSE_MS,
    STANDARD,
    CallFailed,
    SqsOptions,
    SqsWorker,
    content_of,
)
from chaos.workloads.worker import Options, Positive
from logcluster_sim.check.sqs_checks import Message
from logcluster_sim.recording.voice import Voice

SENDERS: Final = (STANDARD, STANDARD, REDRIVEN, FIFO, FIFO, FIFO, FIFO)
DELAYS_S: Final = (0, 0, 0, 1, 3, 8)
FIFO_SLOWDOWN: Final = 3
"""A held or abandoned message stops its whole group, so a faster sender would leave a long backlog."""
REPEAT_PROBABILITY: Final = 0.2
REPEAT_AGE_MS_MAX: Final = 30_000
"""How far back a repeat reaches: across a failover, but far less than the five minutes of de-duplication."""


class SqsSendOptions(SqsOptions, frozen=True, kw_only=True):
    """Options of `sqs-send`.

    `pause_ms`: the mean time between two batches of a sender. `senders`: the queue of each sender. `delays_s`: a batch
    gets one of these delays.
    """

    pause_ms: Positive = 300
    senders: tuple[str, ...] = SENDERS
    delays_s: tuple[int, ...] = DELAYS_S


class SqsSendWorker(SqsWorker):
    """Runs the senders, each with a group of its own."""

    options_type: ClassVar[type[Options]] = SqsSendOptions
    ends_with_faults: ClassVar[bool] = True

    async def use_queues(self) -> None:
        assert isinstance(self._common, SqsSendOptions)
        senders = self._common.senders
        await asyncio.gather(*(self._send_all(queue, f"{self.life}-{at}") for at, queue in enumerate(senders)))

    async def _send_all(self, queue: str, group: str) -> None:
        assert isinstance(self._common, SqsSendOptions)
        voice, rng, first = self.voice(), self.rng, 1
        recent: list[tuple[float, list[Message]]] = []
        while not self.is_over:
            batch = [Message(queue, group, first + index) for index in range(rng.randint(1, 10))]
            first += len(batch)
            recent.append((self.clock.monotonic_ms(), batch))
            await self._send(voice, batch, 0 if queue == FIFO else rng.choice(self._common.delays_s))
            recent = [entry for entry in recent if self.clock.monotonic_ms() - entry[0] < REPEAT_AGE_MS_MAX]
            if queue == FIFO and recent and rng.random() < REPEAT_PROBABILITY:
                await self._send(voice, rng.choice(recent)[1], 0)
            await self.rest(self.pause_ms(self._common.pause_ms) * (FIFO_SLOWDOWN if queue == FIFO else 1))

    async def _send(self, voice: Voice, batch: list[Message], delay_s: int) -> None:
        entries = [_entry(message, delay_s) for message in batch]
        while True:
            operation = voice.invoke("sqs_send", batch, delay_s=delay_s)
            try:
                response = await self.call("send_message_batch", batch[0].queue, Entries=entries)
            except CallFailed as error:
                error.record(voice, operation)
            else:
                if not response.get("Failed"):
                    ids = {entry["Id"]: entry["MessageId"] for entry in response["Successful"]}
                    voice.ok(operation, batch, ids=[ids[entry["Id"]] for entry in entries])
                    return
                CallFailed.of_entry(response["Failed"][0]).record(voice, operation)
            await self.clock.sleep_ms(RETRY_PAUSE_MS)


def _entry(message: Message, delay_s: int) -> dict[str, Any]:
    entry = {"Id": str(message.number), **content_of(message)}
    if message.is_fifo:
        return entry | {"MessageGroupId": message.group, "MessageDeduplicationId": f"{message.group}-{message.number}"}
    return entry | {"DelaySeconds": delay_s}
