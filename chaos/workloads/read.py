"""`read`: reads assigned partitions from the beginning, and follows new records.

An `assign` names where each partition begins, as the client resolved it; what follows until the next one is read in
order. After an error the consumer is made again and goes on behind the last record that was written down. Now and then
it is given up for another one, which goes on, or begins again: what was read once must be there for good.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Any, ClassVar, Final, Literal, cast

from chaos.workloads.worker import Count, Options, Positive, Probability, Worker
from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import OffsetOutOfRange
from logcluster_sim.recording.consuming import poll, read_assigned
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice

BATCHES_SHARE: Final = 0.15
"""Of assignments that are read batch by batch; the others take what comes within some time."""


class ReadOptions(Options, frozen=True, kw_only=True):
    """Options of `read`.

    `partitions`: only these, of each topic. `reassign_ms`: so long one assignment lasts, on average; 0: for ever.
    `rewind_probability`: share of assignments that begin again at the beginning.
    """

    partitions: tuple[Count, ...] | None = None
    isolation: Literal["read_uncommitted", "read_committed"] = "read_uncommitted"
    poll_ms: Positive = 100
    records_per_poll_max: Positive = 500
    max_wait_ms: Positive = 200
    partition_size_bytes_max: Positive = 262_144
    buffer_size_bytes: Positive = 4 * 1024 * 1024
    reassign_ms: Count = 15_000
    rewind_probability: Probability = 0.2

    def problem(self) -> str | None:
        return "partitions must not be empty; omit it to use all partitions" if self.partitions == () else None


class ReadWorker(Worker):
    """Reads assigned partitions from the beginning and follows new records."""

    options_type: ClassVar[type[Options]] = ReadOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._reached: dict[str, int] = {}
        """The offset behind the last record that was written down, by partition."""

    @property
    def options(self) -> ReadOptions:
        options = self._common
        assert isinstance(options, ReadOptions)
        return options

    async def work(self, client: Client) -> None:
        voice = self.voice()
        try:
            while not self.is_over:
                keys = await self._find_keys(client)
                if self.rng.random() < self.options.rewind_probability:
                    self._reached.clear()
                await self._read(client, voice, keys)
        finally:
            self.release(voice)

    async def _find_keys(self, client: Client) -> list[str]:
        counts = await self.find_topics(client)
        wanted = self.options.partitions
        return [
            key_of(topic, partition)
            for topic, count in counts.items()
            for partition in range(count)
            if wanted is None or partition in wanted
        ]

    async def _read(self, client: Client, voice: Voice, keys: list[str]) -> None:
        """One assignment."""
        options = self.options
        deadline_ms = self.clock.monotonic_ms() + (self.pause_ms(options.reassign_ms) or 1 << 62)
        try:
            await read_assigned(
                voice,
                client,
                {key: self._reached.get(key, "earliest") for key in keys},
                lambda consumer: self._poll_until(consumer, voice, deadline_ms),
                isolation=options.isolation,
                max_wait_ms=options.max_wait_ms,
                partition_size_bytes_max=options.partition_size_bytes_max,
                buffer_size_bytes=options.buffer_size_bytes,
            )
        except OffsetOutOfRange:
            self._reached.clear()
            raise

    async def _poll_until(self, consumer: Consumer, voice: Voice, deadline_ms: float) -> None:
        options = self.options
        if self.rng.random() >= BATCHES_SHARE:
            await self._poll_with(
                lambda: consumer.read(options.records_per_poll_max, timeout_ms=options.poll_ms), voice, deadline_ms
            )
            return
        batches = consumer.batches(max_records=options.records_per_poll_max, max_wait_ms=options.poll_ms)
        async with aclosing(cast("AsyncGenerator[list[ConsumerRecord]]", batches)) as generator:
            await self._poll_with(lambda: anext(generator), voice, deadline_ms)

    async def _poll_with(
        self,
        take: Callable[[], Awaitable[list[ConsumerRecord]]],
        voice: Voice,
        deadline_ms: float,
    ) -> None:
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms:
            for record in await poll(voice, take(), isolation=self.options.isolation):
                self._reached[key_of(record.topic, record.partition)] = record.offset + 1
