"""`flights`: copies the flights data set into a topic exactly once, in transactions.

With each transaction goes a record that says how far it comes. Who takes over after a kill goes on from there.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, ClassVar, Final

from chaos.workloads.flight_records import (
    FLIGHTS,
    Flight,
    flight_value,
    partition_of,
    read_partition,
    source,
)
from chaos.workloads.transacting import End, Transacting
from chaos.workloads.worker import Options, Positive
from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster_sim.check.payload import decode_or_mark, encode
from logcluster_sim.recording.records import key_of

TRANSACTIONAL_ID: Final = "flights"


class FlightsOptions(Options, frozen=True, kw_only=True):
    """Options of `flights`.

    `target` gets the flights, `progress`, of one partition, how many there are. `rate`: flights per second.
    """

    target: str = "flights"
    progress: str = "loaded"
    rows: Positive = FLIGHTS
    rows_per_transaction: Positive = 500
    rate: Positive = 4_000
    transaction_timeout_ms: Positive = 10_000


class FlightsWorker(Transacting):
    """Copies the flights data set into a topic exactly once, in transactions."""

    options_type: ClassVar[type[Options]] = FlightsOptions

    @property
    def options(self) -> FlightsOptions:
        options = self._common
        assert isinstance(options, FlightsOptions)
        return options

    async def work(self, client: Client) -> None:
        options = self.options
        partitions = len((await client.admin.describe_topic(options.target)).partitions)
        async with self.producer(
            client, TRANSACTIONAL_ID, timeout_ms=options.transaction_timeout_ms
        ) as producer:  # whoever was here before can commit nothing more
            first = await self._loaded(client)
            flights = source(options.rows, first)
            while not self.is_over:
                began_ms = self.clock.monotonic_ms()
                chunk = list(islice(flights, options.rows_per_transaction))
                if not chunk:
                    break
                while not self.is_over and not await self._copy(producer, chunk, partitions):
                    pass
                await self.rest(began_ms + 1_000 * len(chunk) / options.rate - self.clock.monotonic_ms())
        while not self.is_over:  # all is there, unless it was told to stop
            await self.rest(1_000)

    async def _loaded(self, client: Client) -> int:
        """How many flights there are."""
        records = await read_partition(client, self.options.progress, 0)
        words = [decode_or_mark(record.value).split() for record in records]
        return max((int(said[2]) for said in words if len(said) == 3 and said[1] == "loaded"), default=0)

    async def _copy(self, producer: Producer, chunk: list[Flight], partitions: int) -> bool:
        """One transaction; returns whether it was committed.

        Raises:
            LogClusterError: nobody knows; the next instance will.
        """
        options = self.options
        origin = self.new_origin()
        records: list[tuple[str, int, str]] = [
            (options.target, partition_of(flight.carrier, partitions), flight_value(origin, flight)) for flight in chunk
        ]
        records.append((options.progress, 0, f"{origin} loaded {chunk[-1].row + 1}"))
        steps: list[Any] = [["send", [key_of(topic, partition), None, value]] for topic, partition, value in records]
        transaction = producer.transaction()
        end = End()
        async with self.ending(transaction, end), transaction:
            self.begins(end, steps)
            for topic, partition, value in records:
                end.sent.append(transaction.send_nowait(topic, encode(value), partition=partition))
        return end.is_committed
