"""Transactions under load: transfers between partitions, and chains that read, process and write exactly once.

The amounts of a transfer add up to zero, so the total is zero however many transfers are aborted. A chain is a group
whose members each have their own transactional id. The history has one operation per transaction. If its client fails
before requesting the commit, the transaction counts as aborted.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.client import Client
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.producer import Producer
from logcluster.client.records import ConsumerRecord, RecordAck
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import LogClusterError, ProducerFenced, TransactionAborted
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.consuming import polled
from logcluster_sim.recording.records import SentRecord
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.options import LinkOptions, TransferOptions

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

CHAIN: Final = "chain-0"
AMOUNT_MAX: Final = 100
ASK_AGAIN_MAX: Final = 3
READ_MS: Final = 100
HURRIED_RECORDS_MIN: Final = 50
HURRIED_RECORDS_MAX: Final = 200
STEADY_SHARE: Final = 0.5
"""Of the instances: all their transactions write to the same partitions, so that they continue one another."""
OFFSETS_EARLY_SHARE: Final = 0.3
"""Of the transactions of a chain: they hand their offsets in, and take their time before they commit."""


class GivenUp(Exception):
    """Raised to make the application abort its transaction."""


class TransactionNote:
    """The history's record of one transaction.

    Args:
        about: the meta of the operation.
    """

    def __init__(self, ledger: Ledger, voice: Voice, **about: Any) -> None:
        self._ledger = ledger
        self._voice = voice
        self._steps: list[Any] = []
        self._sends: list[tuple[list[Any], Awaitable[RecordAck]]] = []
        self._operation = voice.invoke("txn", [], **about)
        self._operation.value = self._steps
        self._operation.outcome_if_abandoned = "fail"

    def processes(self, records: dict[str, list[list[object]]]) -> None:
        """These records go into it."""
        self._steps.append(["process", records])

    def sends(self, key: str, value: str, future: Awaitable[RecordAck]) -> None:
        """The client has taken a record."""
        send = [key, None, value]
        self._steps.append(["send", send])
        self._sends.append((send, future))

    def asks_for_commit(self) -> None:
        """From now on it may be committed."""
        self._operation.meta["commit_at"] = len(self._ledger.recorder.events)
        self._operation.outcome_if_abandoned = "info"

    @property
    def has_asked(self) -> bool:
        return "commit_at" in self._operation.meta

    async def committed(self) -> None:
        """It was."""
        for send, future in self._sends:
            ack = await future  # a commit waits for all of them
            send[1] = ack.offset if ack.offset >= 0 else None
        self._voice.ok(self._operation, self._steps)
        for (key, offset, _), _ in self._sends:
            topic, _, partition = key.rpartition("-")
            if offset is not None:
                self._ledger.note_acked(topic, int(partition), offset)

    def taken_back(self) -> None:
        """It was aborted, or nobody had asked for its commit."""
        self._voice.refused(self._operation)

    def failed(self, error: LogClusterError) -> None:
        """Its commit ended with an error."""
        self._voice.failed(self._operation, error)


class TransactingActor(Actor):
    """The base of transfer and chain actors: manages instances of a transactional id and records each outcome."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, transactional_id: str) -> None:
        super().__init__(world, ledger, rng, name)
        self._transactional_id = transactional_id
        self._instance_count = 0
        self._sent_count = 0

    def begin(self) -> None:
        self._voice = self.voice()

    async def work(self, client: Client, process: Process) -> None:
        self._instance_count += 1
        instance = f"{self.name}/{self._instance_count}"
        start = self._voice.invoke("init_transactions", self._transactional_id, instance=instance)
        producer = client.producer(
            transactional_id=self._transactional_id,
            transaction_timeout_ms=self._timeout_ms,
            linger_ms=self.rng.choice([0, 5]),
            batch_size_bytes=self.rng.choice([200, 16_384]),
        )
        try:
            async with producer:
                self._voice.ok(start, self._transactional_id)
                about = {"transactional_id": self._transactional_id, "instance": instance}
                await self._use(client, producer, process, about)
        except LogClusterError as error:
            self._voice.failed(start, error)
            raise

    @property
    def _timeout_ms(self) -> int:
        raise AssertionError(type(self).__name__)

    async def _use(self, client: Client, producer: Producer, process: Process, about: dict[str, Any]) -> None:
        raise AssertionError(f"{type(self).__name__} does not implement its work")

    def _send(self, transaction: Transaction, note: TransactionNote, topic: str, partition: int) -> str:
        """Send a record that nobody has sent before; returns its value.

        Raises:
            LogClusterError: the client does not take it.
        """
        self._sent_count += 1
        value = f"{self.name}-{self._sent_count}"
        self.ledger.sent[value] = SentRecord(None, None, ())
        future = transaction.send_nowait(topic, encode(value, self.rng.choice([0, 100, 1_000])), partition=partition)
        note.sends(self.ledger.key_state(topic, partition).key, value, future)
        return value

    async def _end(self, transaction: Transaction, note: TransactionNote, error: LogClusterError | None) -> None:
        """Write down how it ended; where the client does not know, ask again, or leave it at that.

        Raises:
            ProducerFenced: the instance is over.
        """
        for _ in range(ASK_AGAIN_MAX):
            if error is None or error.definite or not note.has_asked or self.rng.random() < 0.3:
                break
            try:
                await transaction.commit()
                error = None
            except LogClusterError as again:
                error = again
        self.ledger.count("transaction", "ok" if error is None else type(error).__name__)
        if error is None:
            await note.committed()
        elif note.has_asked:
            note.failed(error)
        else:
            note.taken_back()
        if isinstance(error, ProducerFenced):
            raise error


class TransferringActor(TransactingActor):
    """Moves amounts between the partitions of a topic."""

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, options: TransferOptions, *, topic: str
    ) -> None:
        super().__init__(world, ledger, rng, options.name, options.transactional_id)
        self._options = options
        self._topic = topic
        self._steady_count = 0
        """How many records each transaction of this instance has, if all are alike."""

    @property
    def _timeout_ms(self) -> int:
        return self._options.timeout_ms

    async def _use(self, client: Client, producer: Producer, process: Process, about: dict[str, Any]) -> None:
        is_steady = self.rng.random() < STEADY_SHARE
        self._steady_count = self.rng.randint(2, self._options.records_max) if is_steady else 0
        for _ in range(self.rng.randint(1, self._options.transactions_max)):
            await self.rest(process, self.pause_ms(self._options.interval_ms))
            if self.is_stopping:
                return
            await self._transfer(producer, process, about)

    async def _transfer(self, producer: Producer, process: Process, about: dict[str, Any]) -> None:
        amounts: dict[str, int] = {}
        note = TransactionNote(self.ledger, self._voice, **about, amounts=amounts)
        transaction = producer.transaction()
        failure: LogClusterError | None = None
        try:
            async with transaction:
                await self._move(transaction, note, process, amounts)
                note.asks_for_commit()
        except GivenUp:
            note.taken_back()
            self.ledger.count("transaction", "given-up")
            return
        except LogClusterError as error:
            failure = error
        await self._end(transaction, note, failure)

    async def _move(
        self, transaction: Transaction, note: TransactionNote, process: Process, amounts: dict[str, int]
    ) -> None:
        """Send records whose amounts are nothing together."""
        partitions = len(self.ledger.topics[self._topic].keys)
        left = 0
        steady_count = self._steady_count
        for number in range(count := steady_count or self.rng.randint(2, self._options.records_max)):
            partition = number % partitions if steady_count else self.rng.randrange(partitions)
            value = self._send(transaction, note, self._topic, partition)
            amounts[value] = -left if number == count - 1 else self.rng.randint(-AMOUNT_MAX, AMOUNT_MAX)
            left += amounts[value]
            if self.rng.random() < 0.3:
                await transaction.flush()
            await process.clock.sleep_ms(self.rng.randint(0, self._options.hesitation_ms_max))
        if self.rng.random() < self._options.abort_probability:
            if self.rng.random() < 0.5:
                await transaction.abort()
            raise GivenUp


class ChainProgress:
    """A chain's position in each source partition: the offset after the last record that it may have processed."""

    def __init__(self, source: str, ledger: Ledger) -> None:
        self.source = source
        self._ledger = ledger
        self.next_offsets: dict[str, int] = {}

    def note(self, records: dict[str, list[list[object]]]) -> None:
        """A transaction with these records was committed, as far as anybody knows."""
        for key, pairs in records.items():
            last = max(int(str(offset)) for offset, _ in pairs)
            self.next_offsets[key] = max(self.next_offsets.get(key, 0), last + 1)

    def behind(self) -> dict[str, str]:
        """Partitions of which something that was committed is not processed, with what is missing."""
        missing = {}
        for state in self._ledger.topics[self.source].keys:
            reached = self.next_offsets.get(state.key, 0)
            if reached < state.acked_next_offset:
                missing[state.key] = f"a chain has processed {reached} of {state.acked_next_offset}"
        return missing


class LinkActor(TransactingActor):
    """One process of a chain."""

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        rng: random.Random,
        options: LinkOptions,
        *,
        progress: ChainProgress,
        target: str,
    ) -> None:
        super().__init__(world, ledger, rng, options.name, options.name)
        self._options = options
        self._progress = progress
        self._target = target
        self.is_hurrying = False
        """The faults are over: process as fast as it goes, and abort nothing."""
        self._hurried_count = HURRIED_RECORDS_MAX

    @property
    def _timeout_ms(self) -> int:
        return self._options.timeout_ms

    async def _use(self, client: Client, producer: Producer, process: Process, about: dict[str, Any]) -> None:
        consumer = client.consumer(
            self._progress.source,
            group=CHAIN,
            start="earliest",
            isolation="read_committed",
            session_timeout_ms=self._options.session_timeout_ms,
            max_wait_ms=READ_MS,
        )
        assert isinstance(consumer, GroupConsumer)
        reader = self.voice()
        reader.ok(reader.invoke("subscribe", [self._progress.source]), [self._progress.source])
        async with consumer:
            transactions = self.rng.randint(1, self._options.transactions_max)
            while transactions > 0 and not self.is_stopping:
                # Each restart costs a rebalance, which would use up the time for catching up.
                transactions -= not self.is_hurrying
                await self._process(producer, consumer, reader, process, about)
        self.release(reader)

    async def _process(
        self, producer: Producer, consumer: GroupConsumer, reader: Voice, process: Process, about: dict[str, Any]
    ) -> None:
        note = TransactionNote(self.ledger, self._voice, **about, chain=CHAIN)
        transaction = producer.transaction(consumer)
        failure: LogClusterError | None = None
        found: dict[str, list[list[object]]] = {}
        is_read = True
        try:
            async with transaction:
                count_max = self._hurried_count if self.is_hurrying else self._options.records_max
                try:
                    records = await consumer.read(count_max, timeout_ms=READ_MS)
                except LogClusterError:
                    is_read = False  # and will not be by this consumer
                    raise
                found = polled(reader, records)
                reader.ok(reader.invoke("poll", {}), found)
                await self._write(transaction, note, records, found, process)
                if found and self.rng.random() < OFFSETS_EARLY_SHARE and not self.is_hurrying:
                    await transaction.commit_offsets(consumer)
                    await process.clock.sleep_ms(self.rng.randint(0, self._options.handling_ms_max))
                note.asks_for_commit()
        except GivenUp:
            note.taken_back()
            self.ledger.count("transaction", "given-up")
            return
        except LogClusterError as error:
            failure = error
            if self.is_hurrying and isinstance(error, TransactionAborted):
                # With small batches on a slow network, the same records would exceed the timeout every time.
                self._hurried_count = max(HURRIED_RECORDS_MIN, self._hurried_count // 2)
        if note.has_asked and found and not (failure is not None and failure.definite):
            self._progress.note(found)
        await self._end(transaction, note, failure)
        if failure is not None and not is_read:
            raise failure

    async def _write(
        self,
        transaction: Transaction,
        note: TransactionNote,
        records: list[ConsumerRecord],
        found: dict[str, list[list[object]]],
        process: Process,
    ) -> None:
        """One record for each that was read."""
        if found:
            note.processes(found)
        partitions = len(self.ledger.topics[self._target].keys)
        for record in records:
            self._send(transaction, note, self._target, record.partition % partitions)
        if not self.is_hurrying:
            await process.clock.sleep_ms(self.rng.randint(0, self._options.handling_ms_max))
            if self.rng.random() < self._options.abort_probability:
                raise GivenUp
