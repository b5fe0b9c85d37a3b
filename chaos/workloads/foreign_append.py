"""`foreign-append`: produces records in bursts with a Kafka client, and waits for each outcome.

All records of a burst are on their way at one time, in several batches and to several partitions.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final, Literal

from chaos.foreign.conversation import ForeignClient, ForeignError
from chaos.workloads.foreign import ForeignOptions, ForeignWorker, as_text
from chaos.workloads.worker import Count, Options, Positive, Probability
from logcluster.client.client import Client
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice

META: Final[dict[str, Any]] = {"acks": "all", "idempotent": True}


class ForeignAppendOptions(ForeignOptions, frozen=True, kw_only=True):
    """Options of `foreign-append`. `rate`: records per second, on average."""

    rate: Positive = 200
    burst_records_max: Positive = 60
    compression: Literal["none", "gzip", "snappy", "lz4", "zstd"] = "none"
    keyed_probability: Probability = 0.5
    header_probability: Probability = 0.1
    size_bytes_max: Count = 1_000


class ForeignAppendWorker(ForeignWorker):
    """Produces records in bursts through a Kafka client."""

    options_type: ClassVar[type[Options]] = ForeignAppendOptions

    @property
    def options(self) -> ForeignAppendOptions:
        options = self._common
        assert isinstance(options, ForeignAppendOptions)
        return options

    async def work(self, client: Client) -> None:
        counts = await self.find_topics(client)
        async with self.foreign(client) as foreign:
            voice = self.voice()
            try:
                while not self.is_over:
                    count = self.rng.randint(1, self.options.burst_records_max)
                    await self.rest(self.pause_ms(1_000 * count / self.options.rate))
                    topic = self.rng.choice(list(counts))
                    await self._burst(foreign, voice, topic, counts[topic], count)
            except ForeignError as error:
                # A producer may give up for good when it no longer knows the order: another one goes on.
                self.writer.note("connection", self.kind, str(error))
            finally:
                voice.abandon("the producer was closed")
                self.release(voice)

    async def _burst(self, foreign: ForeignClient, voice: Voice, topic: str, partitions: int, count: int) -> None:
        options = self.options
        operations, records = [], []
        for _ in range(count):
            record = self.records.make(
                size_bytes=self.rng.randint(0, options.size_bytes_max),
                keyed_probability=options.keyed_probability,
                header_probability=options.header_probability,
            )
            partition = self.rng.randrange(partitions)
            headers = [[name, as_text(content)] for name, content in record.headers]
            records.append(
                [partition, None, as_text(record.key), as_text(record.payload), headers, record.timestamp_ms]
            )
            value = [key_of(topic, partition), None, record.value]
            operations.append(voice.invoke("send", value, is_flushed=False, **META))
        self.writer.flush()
        outcomes = await self.ask(foreign, "send", topic=topic, records=records, compression=options.compression)
        for operation, outcome in zip(operations, outcomes, strict=True):
            if isinstance(outcome, int):
                voice.ok(operation, [operation.value[0], outcome, operation.value[2]])
            else:
                voice.doubted(operation, outcome)
