"""The pipeline of flights: values that can be read back, sums that are right, and a check that notices every error."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.workloads.flight_records import (
    FLIGHTS,
    Flight,
    Total,
    add_up,
    flight_value,
    read_flight,
    read_total,
    source,
    total_value,
)
from chaos.workloads.totals import _add
from chaos.workloads.totals_check import TotalsCheckOptions, TotalsCheckWorker
from logcluster.client.records import ConsumerRecord
from logcluster_sim.check.payload import encode

FIRST, SECOND, OTHER = Flight(0, "UA", 1400, 11), Flight(1, "UA", 1416, -20), Flight(2, "AA", 1089, 33)
RIGHT = {"UA": Total(2, 2816, -9), "AA": Total(1, 1089, 33)}


def record(value: str, offset: int = 0, partition: int = 0) -> ConsumerRecord:
    return ConsumerRecord("totals", partition, offset, 0, None, encode(value), [])


def test_values_say_what_they_are() -> None:
    assert read_flight(flight_value("x.1", SECOND)) == SECOND
    assert read_total(total_value("x.1", "UA", RIGHT["UA"])) == ("UA", RIGHT["UA"])
    assert read_flight(total_value("x.1", "UA", RIGHT["UA"])) is read_total(flight_value("x.1", FIRST)) is None
    assert read_flight("probe-0.1-7") is read_total("probe-0.1-7") is None


def test_flights_are_read_from_the_data_set_from_anywhere_on() -> None:
    flights = list(source(50))
    assert [flight.row for flight in flights] == list(range(50))
    assert list(source(50, 45)) == flights[45:]
    assert flights[0] == Flight(0, "UA", 1400, 11)
    assert add_up([FIRST, SECOND, OTHER]) == RIGHT


def test_totals_go_on_from_what_is_known() -> None:
    known = {0: {"UA": Total(10, 100, 1)}, 1: {}}
    records = [record(flight_value("x.1", FIRST)), record("probe-1"), record(flight_value("x.1", OTHER), partition=1)]
    assert _add(known, records) == {(0, "UA"): Total(11, 1500, 12), (1, "AA"): RIGHT["AA"]}


class Reads:
    """A consumer that hands out these totals, and then nothing."""

    def __init__(self, *totals: tuple[str, Total]) -> None:
        self._records = [record(total_value("x.1", *total), offset) for offset, total in enumerate(totals)]

    async def read(self, *_: object, **__: object) -> list[ConsumerRecord]:
        records, self._records = self._records, []
        return records


class Notes:
    """What a worker writes down."""

    def __init__(self) -> None:
        self.said: list[tuple[str, str | None]] = []

    def new_process(self) -> str:
        return "check/0"

    def note(self, f: str, _value: object, error: str | None = None) -> None:
        self.said.append((f, error))


@pytest.mark.parametrize(
    ("totals", "is_right"),
    [
        ([("UA", Total(1, 1400, 11)), ("AA", RIGHT["AA"]), ("UA", RIGHT["UA"])], True),
        ([("UA", RIGHT["UA"]), ("UA", Total(1, 1400, 11))], False),
        ([("UA", Total(3, 4216, 2))], False),
        ([("ZZ", Total(1, 1, 1))], False),
    ],
)
async def test_a_total_that_goes_back_or_too_far_is_wrong(totals: list[tuple[str, Total]], is_right: bool) -> None:
    notes: Any = Notes()
    worker = TotalsCheckWorker(name="check", bootstrap="", rng=None, writer=notes, options=TotalsCheckOptions())  # type: ignore[arg-type]
    found: dict[str, Total] = {}
    consumer: Any = Reads(*totals)
    assert await worker._follow(consumer, found, RIGHT) is is_right
    assert (found == RIGHT) is is_right
    assert [name for name, _ in notes.said] == ([] if is_right else ["wrong_result"])
    assert worker.exit_code == (0 if is_right else 1)


def test_all_flights_are_counted_unless_a_scenario_says_otherwise() -> None:
    assert TotalsCheckOptions().rows == FLIGHTS == 336_776
