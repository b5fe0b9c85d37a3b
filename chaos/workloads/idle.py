"""`idle`: runs many consumers with separate connections, which wait for infrequent records.

It writes these itself, one to each partition at a time. Whoever leads then, and whoever was killed, all consumers must
have a record soon after its acknowledgement, and none may have one twice. Give it a topic that nobody else writes to.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any, ClassVar, Final

from chaos.workloads.worker import Options, Positive, TopicSpec, Worker
from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster.client.producer import Producer
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.runtime.scope import TaskScope
from logcluster_sim.recording.producing import send
from logcluster_sim.recording.voice import Voice

LOOK_MS: Final = 20


class IdleOptions(Options, frozen=True, kw_only=True):
    """Options of `idle`.

    `interval_ms`: so long nothing comes. `late_ms_max`: so long after the acknowledgement the last consumer may have a
    record.
    """

    topics: tuple[str | TopicSpec, ...] = (TopicSpec(name="quiet"),)
    consumers: Positive = 100
    interval_ms: Positive = 4_000
    late_ms_max: Positive = 10_000


class IdleWorker(Worker):
    """Checks that many idle consumers receive each record promptly and only once."""

    options_type: ClassVar[type[Options]] = IdleOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._next: list[dict[TopicPartition, int]] = []
        """Where each consumer is."""
        self._record_count = 0
        self._late_ms_max = 0

    @property
    def options(self) -> IdleOptions:
        options = self._common
        assert isinstance(options, IdleOptions)
        return options

    async def run(self) -> None:
        await super().run()
        self.writer.note("waited", {"records": self._record_count, "late_ms_max": self._late_ms_max})
        if not self._record_count:
            self.crashed("no record was received", None)

    async def work(self, client: Client) -> None:
        names = [
            TopicPartition(topic, partition)
            for topic, count in (await self.find_topics(client)).items()
            for partition in range(count)
        ]
        self._next.clear()
        voice = self.voice()
        async with (
            AsyncExitStack() as stack,
            TaskScope("idle", on_fault=self.crashed) as scope,
            client.producer(delivery_timeout_ms=15_000) as producer,
        ):
            for number in range(self.options.consumers):
                own = await stack.enter_async_context(self._connect())
                topics = dict.fromkeys(name.topic for name in names)
                consumer = await stack.enter_async_context(own.consumer(*topics, start="latest"))
                self._next.append(consumer.positions())
                scope.spawn(self._consume(number, consumer), name=f"consumer-{number}")
            while not self.is_over:
                await self.rest(self.options.interval_ms)
                for name in names:
                    await self._write(producer, voice, name)

    async def _consume(self, number: int, consumer: Consumer) -> None:
        positions = self._next[number]
        async for record in consumer:
            name = TopicPartition(record.topic, record.partition)
            if record.offset < positions[name]:
                self.crashed(f"consumer {number} received offset {record.offset} of {name} twice", None)
            positions[name] = record.offset + 1

    async def _write(self, producer: Producer, voice: Voice, name: TopicPartition) -> None:
        """Write a record, and wait until everybody has it."""
        try:
            ack = await send(voice, producer, self.records.make(), *name)
        except LogClusterError:
            return
        acked_ms = self.clock.monotonic_ms()
        while waiting := sum(positions[name] <= ack.offset for positions in self._next):
            if self.is_over:
                return
            if self.clock.monotonic_ms() - acked_ms > self.options.late_ms_max:
                self.crashed(f"{waiting} consumers are still waiting for offset {ack.offset} of {name}", None)
                return
            await self.clock.sleep_ms(LOOK_MS)
        self._record_count += 1
        self._late_ms_max = max(self._late_ms_max, self.clock.monotonic_ms() - acked_ms)
