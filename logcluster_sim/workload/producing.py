"""Producers that send single records and wait, or send bursts without waiting, with every `acks` setting.

A value identifies its sender and carries a checksum. The key, timestamp and headers are stored in the ledger for
comparison with what consumers receive.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.runtime.scope import TaskScope
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.producing import PendingSend, can_choose_partition, send_many, send_nowait, settle
from logcluster_sim.recording.records import OutgoingRecord, SentRecord
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger, TopicState
from logcluster_sim.workload.options import ProducerOptions

if TYPE_CHECKING:
    from logcluster.client.records import RecordAck
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

BACKFILL_MS: Final = 30 * 86_400_000
"""How old the timestamps are in topics with retention, which must not go by them."""
BURSTS_OPEN_MAX: Final = 3
SEND_MANY_SHARE: Final = 0.25
BUFFER_SIZE_BYTES: Final = 2 * 1024 * 1024
KEYS: Final = tuple(f"k{number}".encode() for number in range(12))
NO_TOPIC_PAUSE_MS: Final = 50
_SIZES_BYTES: Final = {
    "small": (0, 60, 120),
    "mixed": (0, 60, 200, 1_000, 3_000),
    "large": (0, 500, 2_500, 9_000),
}


class ProducingActor(Actor):
    """One producing client."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, options: ProducerOptions) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options
        self._sent_count = 0
        self._rounds = 0
        records_per_round = 1 + options.burst_probability * (options.burst_records_max / 2)
        self._round_interval_ms = 1000 * records_per_round / max(1, options.records_per_s)
        self._burst_records_open_max = BURSTS_OPEN_MAX * options.burst_records_max
        self._meta = {"acks": options.acks, "idempotent": options.idempotent}

    def begin(self) -> None:
        self._single = self.voice()
        self._burst = self.voice()

    async def work(self, client: Client, process: Process) -> None:
        options = self._options
        self._rounds = 0
        async with (
            client.producer(
                acks=options.acks,
                idempotent=options.idempotent,
                compression=options.compression,
                linger_ms=options.linger_ms,
                batch_size_bytes=options.batch_size_bytes,
                max_in_flight=options.max_in_flight,
                delivery_timeout_ms=options.delivery_timeout_ms,
                buffer_size_bytes=BUFFER_SIZE_BYTES,
            ) as producer,
            TaskScope(self.name, on_fault=self.note_fault) as scope,
        ):
            scope.spawn(self._send_bursts(producer, process, scope), name="bursts")
            await self._send_singles(producer, process)
            while self.has_open_operations:
                await process.clock.sleep_ms(20)

    @property
    def _is_over(self) -> bool:
        return self.is_stopping or self._rounds >= self._options.renew_after_sends

    async def _send_singles(self, producer: Producer, process: Process) -> None:
        share = 1.0 - self._options.burst_probability
        while not self._is_over:
            await self.rest(process, self.pause_ms(self._round_interval_ms / max(share, 0.05)))
            topic = self._pick_topic()
            if topic is None or self._is_over:
                await process.clock.sleep_ms(NO_TOPIC_PAUSE_MS)
                continue
            self._rounds += 1
            sent = self._send(producer, process, topic, self._single)
            if sent is not None:
                self._note(await settle(self._single, *sent))

    async def _send_bursts(self, producer: Producer, process: Process, scope: TaskScope) -> None:
        share = self._options.burst_probability
        while share and not self._is_over:
            await self.rest(process, self.pause_ms(self._round_interval_ms / share))
            topic = self._pick_topic()
            if topic is None or self._is_over or self._burst.open_count >= self._burst_records_open_max:
                continue
            self._rounds += 1
            count = self.rng.randint(1, self._options.burst_records_max)
            if self.rng.random() < SEND_MANY_SHARE:
                scope.spawn(self._send_many(producer, topic, count), name="many")
                continue
            sent = [self._send(producer, process, topic, self._burst) for _ in range(count)]
            scope.spawn(self._settle_burst([one for one in sent if one is not None]), name="burst")

    async def _settle_burst(self, sent: list[PendingSend]) -> None:
        for operation, future in sent:
            self._note(await settle(self._burst, operation, future))

    async def _send_many(self, producer: Producer, topic: TopicState, count: int) -> None:
        state = self.rng.choice(topic.keys)
        records = [self._make(self._new_value(), SentRecord(None, None, ())) for _ in range(count)]
        voice = self.voice()
        for ack in await send_many(voice, producer, records, topic.name, state.partition, **self._meta):
            self._note(ack)
        self.release(voice)

    # -- one record -----------------------------------------------------------------------------------------------

    def _pick_topic(self) -> TopicState | None:
        topics = self.ledger.usable_topics()
        return self.rng.choice(topics) if topics else None

    def _send(self, producer: Producer, process: Process, topic: TopicState, voice: Voice) -> PendingSend | None:
        """Give one record to the client and write down where it goes; None when the client did not take it."""
        value = self._new_value()
        rng = self.rng
        record = SentRecord(
            key=rng.choice(KEYS) if rng.random() < self._options.keyed_probability else None,
            timestamp_ms=process.clock.now_ms() - (BACKFILL_MS if topic.options.has_retention else 0),
            headers=(("id", value.encode()),) if rng.random() < self._options.header_probability else (),
        )
        # A partition that is not the client's choice is known even while the client does not know the topic yet.
        is_chosen_here = not can_choose_partition(producer, topic.name) or rng.random() < 0.2
        partition = rng.randrange(len(topic.keys)) if is_chosen_here else None
        sent = send_nowait(voice, producer, self._make(value, record), topic.name, partition, **self._meta)
        if sent is not None and partition is None:
            topic.grow(sent[1]._batch.partition + 1)  # the client may be the first to know of a new partition
        return sent

    def _make(self, value: str, fields: SentRecord) -> OutgoingRecord:
        self.ledger.sent[value] = fields
        return OutgoingRecord(value, encode(value, self.rng.choice(_SIZES_BYTES[self._options.sizes])), *fields)

    def _new_value(self) -> str:
        self._sent_count += 1
        return f"{self.name}-{self._sent_count}"

    def _note(self, ack: RecordAck | None) -> None:
        if ack is not None and self._options.acks == "all" and ack.offset >= 0:
            self.ledger.note_acked(ack.topic, ack.partition, ack.offset)
