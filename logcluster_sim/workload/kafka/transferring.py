"""Transfers between partitions in Kafka transactions. The amounts add up to zero, whichever transactions abort."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.records import RecordAck
from logcluster.model.errors import LogClusterError
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.records import SentRecord
from logcluster_sim.workload.kafka.actor import KafkaActor
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.options import KafkaTransferOptions
from logcluster_sim.workload.kafka.producer import NotWritten
from logcluster_sim.workload.kafka.transactions import TransactionalProducer
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.transacting import TransactionNote

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

AMOUNT_MAX: Final = 100
CARELESS_EVERY: Final = 11
"""One in so many transactions ignores that a record was refused, and commits, as aiokafka does."""
REFUSED_SIZE_BYTES: Final = 1_100_000


class Written:
    """The position of a written record, in the form that the history needs."""

    def __init__(self, topic: str, partition: int, offset: asyncio.Future[int]) -> None:
        self._place = topic, partition
        self._offset = offset

    def __await__(self) -> Generator[Any, None, RecordAck]:
        offset = yield from self._offset.__await__()
        return RecordAck(*self._place, offset, -1)


class KafkaTransferringActor(KafkaActor):
    """One process that writes transactions.

    Args:
        topic: the topic that holds the amounts.
    """

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, options: KafkaTransferOptions, *, topic: str
    ) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options
        self._topic = topic
        self._instance_count = 0
        self._sent_count = 0
        self._transfer_count = 0

    def begin(self) -> None:
        self._voice = self.voice()

    async def talk(self, cluster: Cluster, process: Process) -> None:
        options = self._options
        self._instance_count += 1
        about = {"transactional_id": options.transactional_id, "instance": f"{self.name}/{self._instance_count}"}
        start = self._voice.invoke("init_transactions", options.transactional_id, instance=about["instance"])
        producer = TransactionalProducer(cluster, options.transactional_id, timeout_ms=options.timeout_ms)
        try:
            try:
                await producer.start()
            except LogClusterError as error:
                self._voice.failed(start, error)
                raise
            self._voice.ok(start, options.transactional_id)
            for _ in range(self.rng.randint(1, options.transactions_max)):
                await self.rest(process, self.pause_ms(options.interval_ms))
                if self.is_stopping or producer.has_doubts:
                    return
                await self._transfer(producer, process, about)
        finally:
            await producer.close()

    async def _transfer(self, producer: TransactionalProducer, process: Process, about: dict[str, Any]) -> None:
        """One transaction; whatever goes wrong ends the instance."""
        amounts: dict[str, int] = {}
        note = TransactionNote(self.ledger, self._voice, **about, amounts=amounts)
        commits = self.rng.random() >= self._options.abort_probability
        try:
            await self._move(producer, process, note, amounts)
            self._transfer_count += 1
            is_incomplete = not self._transfer_count % CARELESS_EVERY and await self._is_refused(producer, process)
            if commits:
                note.asks_for_commit()
            await producer.end(commits=commits)
            if commits and is_incomplete:
                self.ledger.find("partial-transaction", f"{self.name} committed without a refused record", "history")
        except LogClusterError as error:
            self.ledger.count("kafka-transaction", type(error).__name__)
            if note.has_asked:
                note.failed(error)
            else:
                note.taken_back()
            raise
        self.ledger.count("kafka-transaction", "committed" if commits else "aborted")
        if commits:
            await note.committed()
        else:
            note.taken_back()

    async def _is_refused(self, producer: TransactionalProducer, process: Process) -> bool:
        """Send a record that is too large. Returns whether the leader has said so."""
        await producer.add([(self._topic, 0)])
        try:
            await producer.send_nowait(self._topic, 0, bytes(REFUSED_SIZE_BYTES), timestamp_ms=process.clock.now_ms())
        except NotWritten:
            return producer.is_refused_as_too_large
        return False

    async def _move(
        self, producer: TransactionalProducer, process: Process, note: TransactionNote, amounts: dict[str, int]
    ) -> None:
        """Write records whose amounts are nothing together."""
        partitions = len(self.ledger.topics[self._topic].keys)
        left = 0
        for last in reversed(range(self.rng.randint(2, self._options.records_max))):
            partition = self.rng.randrange(partitions)
            await producer.add([(self._topic, partition)])
            self._sent_count += 1
            value = f"{self.name}-{self._sent_count}"
            timestamp_ms = process.clock.now_ms()
            self.ledger.sent[value] = SentRecord(None, timestamp_ms, ())
            payload = encode(value, self.rng.choice([0, 100, 1_000]))
            offset = producer.send_nowait(self._topic, partition, payload, timestamp_ms=timestamp_ms)
            note.sends(
                self.ledger.key_state(self._topic, partition).key, value, Written(self._topic, partition, offset)
            )
            amounts[value] = self.rng.randint(-AMOUNT_MAX, AMOUNT_MAX) if last else -left
            left += amounts[value]
            await process.clock.sleep_ms(self.rng.randint(0, self._options.hesitation_ms_max))
        await producer.flush()
