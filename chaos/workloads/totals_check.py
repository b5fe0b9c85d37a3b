"""`totals-check`: compares the running totals with totals computed directly from the data set, then exits.

It waits until as many flights are counted as there are. One too many, or a total that goes back, is wrong at once.
"""

from __future__ import annotations

import sys
from typing import ClassVar

from chaos.workloads.flight_records import FLIGHTS, Total, add_up, read_total, source
from chaos.workloads.worker import Options, Positive, Worker
from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster_sim.check.payload import decode_or_mark

POLL_MS = 200


class TotalsCheckOptions(Options, frozen=True, kw_only=True):
    """Options of `totals-check`. `settle_ms`: for so long nothing more may come once all is right."""

    target: str = "totals"
    rows: Positive = FLIGHTS
    timeout_ms: Positive = 300_000
    settle_ms: Positive = 2_000


class TotalsCheckWorker(Worker):
    """Compares the running totals with totals computed directly from the data set."""

    options_type: ClassVar[type[Options]] = TotalsCheckOptions

    @property
    def options(self) -> TotalsCheckOptions:
        options = self._common
        assert isinstance(options, TotalsCheckOptions)
        return options

    @property
    def time_limit_ms(self) -> int | None:
        return self.options.timeout_ms

    async def work(self, client: Client) -> None:
        expected = add_up(source(self.options.rows))
        found: dict[str, Total] = {}
        async with client.consumer(
            self.options.target, start="earliest", isolation="read_committed", max_wait_ms=POLL_MS
        ) as consumer:
            while not self.is_over and found != expected:
                if not await self._follow(consumer, found, expected):
                    return
            quiet_until_ms = self.clock.monotonic_ms() + self.options.settle_ms
            while not self.is_stopping and self.clock.monotonic_ms() < quiet_until_ms:
                if not await self._follow(consumer, found, expected):
                    return
        if found != expected:
            counted = sum(total.flights for total in found.values())
            print(f"only {counted} of {self.options.rows} flights were counted before the timeout", file=sys.stderr)
            self.exit_code, self.is_complete = 1, True
            return
        self.writer.note("totals", {carrier: list(total) for carrier, total in sorted(found.items())})
        self.is_complete = True

    async def _follow(self, consumer: Consumer, found: dict[str, Total], expected: dict[str, Total]) -> bool:
        """Read on; returns whether everything can still come right."""
        for record in await consumer.read(5_000, timeout_ms=POLL_MS):
            said = read_total(decode_or_mark(record.value))
            if said is None:
                continue
            carrier, total = said
            before, right = found.get(carrier, Total()), expected.get(carrier, Total())
            if not before.flights < total.flights <= right.flights:
                place = f"{record.topic}-{record.partition} at {record.offset}"
                self._wrong(f"{carrier} is {total} in {place}, was {before} before, and should become {right}")
                return False
            found[carrier] = total
        return True

    def _wrong(self, what: str) -> None:
        self.exit_code = 1
        self.writer.note("wrong_result", None, what)
        self.is_complete = True
