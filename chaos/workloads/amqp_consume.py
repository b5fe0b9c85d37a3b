"""`amqp-consume`: consumes with pika and manual acknowledgements; requeues some messages and rejects others."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from chaos.workloads.amqp import DEAD_QUEUE, WORK_QUEUES
from chaos.workloads.amqp_pika import POISON, PikaOptions, PikaWorker
from chaos.workloads.worker import Options, Positive, Probability
from logcluster_sim.recording.voice import Voice

if TYPE_CHECKING:
    from chaos.foreign.pika_session import PikaSession


class AmqpConsumeOptions(PikaOptions, frozen=True, kw_only=True):
    """Options of `amqp-consume`. `handling_ms_max`: the longest time that a message stays unacknowledged."""

    prefetch: Positive = 50
    handling_ms_max: Positive = 100
    requeue_probability: Probability = 0.01


class AmqpConsumeWorker(PikaWorker):
    """Consumes from the work queues and from their dead-letter queue."""

    options_type: ClassVar[type[Options]] = AmqpConsumeOptions

    async def visit(self, session: PikaSession, voice: Voice, deadline_ms: float) -> None:
        options, channel = self._common, session.channel
        assert isinstance(options, AmqpConsumeOptions)
        unsettled: deque[tuple[int, bool]] = deque()

        def on_message(queue: str, _channel: Any, method: Any, _properties: Any, body: bytes) -> None:
            message = body.decode(errors="replace")
            voice.mark("receive", message, queue=queue, redelivered=method.redelivered)
            unsettled.append((method.delivery_tag, message.endswith(POISON) and queue != DEAD_QUEUE))

        await session.call(channel.basic_qos, prefetch_count=options.prefetch)
        for queue in (*WORK_QUEUES, DEAD_QUEUE):
            await session.call(channel.basic_consume, queue, partial(on_message, queue))
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms:
            session.check()
            self.writer.flush()  # a message that is acknowledged must be in the history, even if this process dies
            while unsettled:
                delivery_tag, is_poison = unsettled.popleft()
                if self.rng.random() < options.requeue_probability:
                    channel.basic_nack(delivery_tag, requeue=True)
                elif is_poison:
                    channel.basic_reject(delivery_tag, requeue=False)
                else:
                    channel.basic_ack(delivery_tag)
            await self.rest(self.rng.randint(1, options.handling_ms_max))
