"""Kafka producers. Their sends and outcomes are recorded in the history like those of native producers."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Final

from logcluster.model.errors import LogClusterError
from logcluster.record.compression import Compression
from logcluster.runtime.scope import TaskScope
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.records import SentRecord
from logcluster_sim.recording.voice import Operation, Voice
from logcluster_sim.workload.kafka.actor import KafkaActor
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.options import KafkaProducerOptions
from logcluster_sim.workload.kafka.producer import Identity, KafkaProducer, new_identity
from logcluster_sim.workload.ledger import KeyState, Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

EPOCH_MAX: Final = 32_000
SAME_ID_SHARE: Final = 0.5
KEYS: Final = (None, b"k0", b"k1")
OPEN_RECORDS_MAX: Final = 100


class KafkaProducingActor(KafkaActor):
    """One producing client."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, options: KafkaProducerOptions) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options
        self._sent_count = 0
        self._identity: Identity | None = None

    def begin(self) -> None:
        self._voice = self.voice()
        self._identity = None

    async def talk(self, cluster: Cluster, process: Process) -> None:
        options = self._options
        identity = self._identity
        if identity is not None and self.rng.random() < SAME_ID_SHARE and identity.epoch < EPOCH_MAX:
            self._identity = identity._replace(epoch=identity.epoch + 1)  # as Java's clients do by themselves
        else:
            self._identity = await new_identity(cluster)
        async with KafkaProducer(
            cluster,
            self._identity,
            compression=Compression[options.compression.upper()],
            batch_size_bytes=options.batch_size_bytes,
            in_flight_max=options.in_flight_max,
            delivery_timeout_ms=options.delivery_timeout_ms,
        ) as producer:
            async with TaskScope(self.name, on_fault=self.note_fault) as scope:
                await self._send_some(producer, process, scope)
                while self.has_open_operations:
                    await process.clock.sleep_ms(20)
            for _ in range(producer.retries):
                self.ledger.count("kafka-batch", "retried")
            for _ in range(producer.refused_in_order):
                self.ledger.count("kafka-batch", "refused-in-order")

    async def _send_some(self, producer: KafkaProducer, process: Process, scope: TaskScope) -> None:
        for _ in range(self._options.sends_max):
            await self.rest(process, self.pause_ms(self._options.interval_ms))
            if self.is_stopping or producer.failure is not None:
                return
            keys = list(self.ledger.usable_keys())
            if not keys or self._voice.open_count >= OPEN_RECORDS_MAX:
                continue
            state = self.rng.choice(keys)
            for _ in range(self.rng.randint(1, self._options.records_max)):
                operation, offset = self._send(producer, process, state)
                scope.spawn(self._settle(self._voice, operation, offset, state), name="settle")

    def _send(
        self, producer: KafkaProducer, process: Process, state: KeyState
    ) -> tuple[Operation, asyncio.Future[int]]:
        self._sent_count += 1
        value = f"{self.name}-{self._sent_count}"
        key, timestamp_ms = self.rng.choice(KEYS), process.clock.now_ms()
        headers = (("id", value.encode()),) if self.rng.random() < 0.1 else ()
        self.ledger.sent[value] = SentRecord(key, timestamp_ms, headers)
        payload = encode(value, self.rng.randint(0, self._options.payload_size_bytes_max))
        offset = producer.send_nowait(
            state.topic.name, state.partition, payload, key=key, timestamp_ms=timestamp_ms, headers=headers
        )
        return self._voice.invoke("send", [state.key, None, value], acks="all", idempotent=True), offset

    async def _settle(self, voice: Voice, operation: Operation, offset: asyncio.Future[int], state: KeyState) -> None:
        try:
            written_at = await offset
        except LogClusterError as error:
            voice.failed(operation, error)
            return
        voice.ok(operation, [state.key, written_at if written_at >= 0 else None, operation.value[2]])
        if written_at >= 0:
            self.ledger.note_acked(state.topic.name, state.partition, written_at)
