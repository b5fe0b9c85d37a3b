"""`totals`: maintains exactly-once running totals of flights per carrier, in transactions.

What it knows of a partition it has read from the totals themselves, up to their end when it was given the partition, so
that another process can take over at any moment. After an abort it knows nothing any more.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from chaos.workloads.flight_records import Total, read_flight, read_partition, read_total, total_value
from chaos.workloads.transacting import End, Transacting
from chaos.workloads.worker import Options, Positive
from logcluster.client.client import Client
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.producer import Producer
from logcluster.client.records import ConsumerRecord
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster_sim.check.payload import decode_or_mark, encode
from logcluster_sim.recording.consuming import poll, polled
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice

Totals = dict[str, Total]


class TotalsOptions(Options, frozen=True, kw_only=True):
    """Options of `totals`. `source` and `target` have as many partitions."""

    source: str = "flights"
    target: str = "totals"
    group: str = "totals"
    records_max: Positive = 2_000
    poll_ms: Positive = 200
    session_timeout_ms: Positive = 6_000
    transaction_timeout_ms: Positive = 10_000

    def coordinated_groups(self) -> tuple[str, ...]:
        return (self.group,)


class TotalsWorker(Transacting):
    """Maintains running totals per carrier in read-process-write transactions."""

    options_type: ClassVar[type[Options]] = TotalsOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._known: dict[int, Totals] = {}
        """By partition; a new object after each transaction."""

    @property
    def options(self) -> TotalsOptions:
        options = self._common
        assert isinstance(options, TotalsOptions)
        return options

    def _give_up(self, partitions: Sequence[TopicPartition]) -> None:
        for name in partitions:
            self._known.pop(name.partition, None)

    async def work(self, client: Client) -> None:
        options = self.options
        self._known.clear()
        consumer = client.consumer(
            options.source,
            group=options.group,
            start="earliest",
            isolation="read_committed",
            session_timeout_ms=options.session_timeout_ms,
            on_revoked=self._give_up,
            max_wait_ms=options.poll_ms,
        )
        assert isinstance(consumer, GroupConsumer)
        reader = self.voice()
        reader.mark("subscribe", [options.source])  # partitions come and go
        # The same id in each life: what the last one left open is aborted at once.
        transactional_id = self.name.rpartition("-")[0]
        try:
            async with (
                self.producer(client, transactional_id, timeout_ms=options.transaction_timeout_ms) as producer,
                consumer,
            ):
                while not self.is_over:
                    await self._add_some(client, producer, consumer, reader)
        finally:
            self.release(reader)

    async def _add_some(self, client: Client, producer: Producer, consumer: GroupConsumer, reader: Voice) -> None:
        """One transaction.

        Raises:
            LogClusterError: go on as another instance.
        """
        before: dict[int, Totals] = {}
        after: dict[int, Totals] = {}
        end = End()
        unread: LogClusterError | None = None
        transaction = producer.transaction(consumer)
        try:
            async with self.ending(transaction, end), transaction:
                try:
                    records = await self._read(consumer, reader)
                except LogClusterError as error:
                    unread = error
                    raise
                for partition in {record.partition: None for record in records}:
                    before[partition] = await self._totals_of(client, partition)
                    after[partition] = dict(before[partition])
                changed = _add(after, records)
                if records:
                    self._write(transaction, end, records, changed)
        finally:
            if not end.is_committed:
                self._known.clear()
        if unread is not None:
            raise unread  # this consumer does not read the partition any more
        for partition, totals in after.items():
            if end.is_committed and self._known.get(partition) is before[partition]:  # not given up meanwhile
                self._known[partition] = totals

    async def _read(self, consumer: GroupConsumer, reader: Voice) -> list[ConsumerRecord]:
        return await poll(reader, consumer.read(self.options.records_max, timeout_ms=self.options.poll_ms))

    async def _totals_of(self, client: Client, partition: int) -> Totals:
        """What was counted of a partition's flights."""
        known = self._known.get(partition)
        if known is None:
            known = self._known[partition] = {}
            for record in await read_partition(client, self.options.target, partition):
                said = read_total(decode_or_mark(record.value))
                if said is not None:
                    known[said[0]] = said[1]
        return known

    def _write(
        self, transaction: Transaction, end: End, records: list[ConsumerRecord], changed: dict[tuple[int, str], Total]
    ) -> None:
        """Write the totals that have changed, each beside its flights."""
        target, origin = self.options.target, self.new_origin()
        totals = [(place[0], total_value(origin, place[1], total)) for place, total in changed.items()]
        sends = [["send", [key_of(target, partition), None, value]] for partition, value in totals]
        self.begins(end, [["process", polled(self._voice, records)], *sends], chain=self.options.group)
        for partition, value in totals:
            end.sent.append(transaction.send_nowait(target, encode(value), partition=partition))


def _add(totals: dict[int, Totals], records: list[ConsumerRecord]) -> dict[tuple[int, str], Total]:
    """Count flights; returns the totals that have changed, by partition and carrier."""
    changed = {}
    for record in records:
        flight = read_flight(decode_or_mark(record.value))
        if flight is not None:
            of_partition = totals[record.partition]
            total = of_partition[flight.carrier] = of_partition.get(flight.carrier, Total()).plus(flight)
            changed[record.partition, flight.carrier] = total
    return changed
