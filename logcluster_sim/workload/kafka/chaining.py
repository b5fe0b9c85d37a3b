"""A chain of Kafka clients: members of a classic group read, process, write and commit in one transaction.

Each has its own transactional id. A former member is fenced by its generation, and a new owner waits for pending
transactional offsets. Clients that are too old for either mechanism cannot take part (KIP-447).
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.consuming import polled
from logcluster_sim.recording.records import SentRecord
from logcluster_sim.workload.kafka.actor import KafkaActor
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.fetcher import EARLIEST, Fetcher, list_offset
from logcluster_sim.workload.kafka.member import Member
from logcluster_sim.workload.kafka.options import KafkaLinkOptions
from logcluster_sim.workload.kafka.transactions import TransactionalProducer
from logcluster_sim.workload.kafka.transferring import Written
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.transacting import HURRIED_RECORDS_MAX, ChainProgress, TransactionNote

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

KAFKA_CHAIN: Final = "kafka-chain"
COMMITTED_ONLY: Final = 1
MAX_WAIT_MS: Final = 50
FETCH_SIZE_BYTES: Final = 4_096
REBALANCE_TIMEOUT_MS: Final = 2_000
HURRIED_TIMEOUT_MS: Final = 4_000
"""For the large transactions that catch up. On a slow network, they would exceed a short timeout every time."""


class KafkaLinkActor(KafkaActor):
    """One process of the chain.

    Args:
        progress: the progress of the whole chain.
        target: the topic that it writes to.
    """

    ages = ("middle", "new")

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        rng: random.Random,
        options: KafkaLinkOptions,
        *,
        progress: ChainProgress,
        target: str,
    ) -> None:
        super().__init__(world, ledger, rng, options.name)
        self.is_hurrying = False
        """The faults are over: process as fast as it goes, and abort nothing."""
        self._options = options
        self._progress = progress
        self._target = target
        self._instance_count = 0
        self._sent_count = 0

    def begin(self) -> None:
        self._voice = self.voice()

    async def talk(self, cluster: Cluster, process: Process) -> None:
        self._instance_count += 1
        about = {"transactional_id": self.name, "instance": f"{self.name}/{self._instance_count}", "chain": KAFKA_CHAIN}
        await cluster.refresh([self._progress.source, self._target])
        member = Member(
            cluster,
            KAFKA_CHAIN,
            [self._progress.source],
            instance_id=None,
            protocols=["range"],
            session_timeout_ms=self._options.session_timeout_ms,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
        )
        start = self._voice.invoke("init_transactions", self.name, instance=about["instance"])
        timeout_ms = HURRIED_TIMEOUT_MS if self.is_hurrying else self._options.timeout_ms
        producer = TransactionalProducer(cluster, self.name, timeout_ms=timeout_ms)
        try:
            try:
                await producer.start()
            except LogClusterError as error:
                self._voice.failed(start, error)
                raise
            self._voice.ok(start, self.name)
            async with TaskScope(self.name, on_fault=self.note_fault) as scope:
                scope.spawn(member.keep_alive(), name="heartbeats")
                scope.spawn(member.watch_partitions(), name="metadata")
                await self._take_part(cluster, member, producer, process, about)
            await member.leave()
        finally:
            await producer.close()

    async def _take_part(
        self, cluster: Cluster, member: Member, producer: TransactionalProducer, process: Process, about: dict[str, Any]
    ) -> None:
        transactions = self.rng.randint(1, self._options.transactions_max)
        while transactions > 0 and not self.is_stopping and not producer.has_doubts:
            await member.join(lambda: not self.is_stopping)
            if member.must_join:
                return
            fetcher = await self._open(cluster, member)
            while transactions > 0 and not member.must_join and not self.is_stopping and not producer.has_doubts:
                records = await self._read(fetcher)
                if not records:
                    if not fetcher.positions:
                        await process.clock.sleep_ms(MAX_WAIT_MS)
                    continue
                # Each restart costs a rebalance, which would use up the time for catching up.
                transactions -= not self.is_hurrying
                if not await self._process(member, fetcher, producer, records, process, about):
                    break  # and read the same again

    async def _read(self, fetcher: Fetcher) -> list[ConsumerRecord]:
        """A fetch ends with its segment. With one transaction for each tiny segment, catching up takes too long."""
        records = await fetcher.poll(is_hurrying=self.is_hurrying)
        while self.is_hurrying and fetcher.has_advanced and len(records) < HURRIED_RECORDS_MAX:
            records += await fetcher.poll(is_hurrying=True)
        return records

    async def _open(self, cluster: Cluster, member: Member) -> Fetcher:
        """Go on where the chain is."""
        starts = await member.committed()
        for partition, offset in starts.items():
            if offset < 0:
                starts[partition] = await list_offset(cluster, partition, EARLIEST, isolation=COMMITTED_ONLY)
        return Fetcher(
            cluster,
            starts,
            isolation=COMMITTED_ONLY,
            max_wait_ms=MAX_WAIT_MS,
            partition_size_bytes_max=FETCH_SIZE_BYTES,
        )

    async def _process(
        self,
        member: Member,
        fetcher: Fetcher,
        producer: TransactionalProducer,
        records: list[ConsumerRecord],
        process: Process,
        about: dict[str, Any],
    ) -> bool:
        """One transaction; whether it is committed. An error ends the instance."""
        found = polled(self._voice, records)
        note = TransactionNote(self.ledger, self._voice, **about)
        note.processes(found)
        commits = self.is_hurrying or self.rng.random() >= self._options.abort_probability
        try:
            await self._write(producer, note, records, process)
            await producer.add_offsets(member, {(one.topic, one.partition): one.offset + 1 for one in records})
            if commits:
                note.asks_for_commit()
            await producer.end(commits=commits)
        except LogClusterError as error:
            self.ledger.count("kafka-link", type(error).__name__)
            if not note.has_asked:
                note.taken_back()
                raise
            note.failed(error)
            if not error.definite:
                self._progress.note(found)
            raise
        self.ledger.count("kafka-link", "committed" if commits else "aborted")
        if commits:
            self._progress.note(found)
            await note.committed()
        else:
            note.taken_back()
        return commits

    async def _write(
        self, producer: TransactionalProducer, note: TransactionNote, records: list[ConsumerRecord], process: Process
    ) -> None:
        """One record for each that was read."""
        partitions = len(self.ledger.topics[self._target].keys)
        await producer.add((self._target, record.partition % partitions) for record in records)
        for record in records:
            partition = record.partition % partitions
            self._sent_count += 1
            value = f"{self.name}-{self._sent_count}"
            timestamp_ms = process.clock.now_ms()
            self.ledger.sent[value] = SentRecord(None, timestamp_ms, ())
            offset = producer.send_nowait(self._target, partition, encode(value), timestamp_ms=timestamp_ms)
            note.sends(
                self.ledger.key_state(self._target, partition).key, value, Written(self._target, partition, offset)
            )
        if not self.is_hurrying:
            await process.clock.sleep_ms(self.rng.randint(0, self._options.handling_ms_max))
        await producer.flush()
