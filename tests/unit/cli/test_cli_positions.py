"""Places in a log as users type them: what is an offset, what is a time, and in which unit."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
import typer

from logcluster.cli.global_options import OutputFormat, Settings
from logcluster.cli.positions import Position, PositionKind, position, say_local_day

NOW_MS = 1_700_000_000_000


@pytest.fixture
def new_york(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "America/New_York")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def at(moment_ms: int) -> Position:
    return Position(PositionKind.TIMESTAMP, moment_ms)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("beginning", Position(PositionKind.BEGINNING)),
        ("earliest", Position(PositionKind.BEGINNING)),
        ("END", Position(PositionKind.END)),
        ("latest", Position(PositionKind.END)),
        ("0", Position(PositionKind.OFFSET, 0)),
        ("1234", Position(PositionKind.OFFSET, 1234)),
        ("1700000000", Position(PositionKind.OFFSET, 1_700_000_000)),
        ("9223372036854775807", Position(PositionKind.OFFSET, 2**63 - 1)),
        ("-5", Position(PositionKind.LAST, 5)),
        ("end-5", Position(PositionKind.LAST, 5)),
        ("now", at(NOW_MS)),
        ("-15m", at(NOW_MS - 900_000)),
        ("-1w", at(NOW_MS - 604_800_000)),
        ("-1h30m", at(NOW_MS - 5_400_000)),
        ("-5000w", at(0)),
        ("2023-11-14T22:13:20Z", at(NOW_MS)),
        ("2023-11-15T00:13:20+02:00", at(NOW_MS)),
    ],
)
def test_place_in_a_log(text: str, expected: Position) -> None:
    assert position(text, now_ms=NOW_MS) == expected


@pytest.mark.parametrize(
    "text",
    [
        "@1700000000",
        "@1700000000000",
        "@1700000000000000",
        "@1700000000000000000",
        "@1700000000.0009",
    ],
)
def test_seconds_milli_micro_and_nanoseconds_are_told_apart(text: str) -> None:
    assert position(text, now_ms=0) == at(NOW_MS)


def test_fraction_of_seconds_counts() -> None:
    assert position("@1700000000.25", now_ms=0) == at(NOW_MS + 250)


def test_time_without_zone_is_local_time() -> None:
    local = datetime.fromtimestamp(NOW_MS / 1000, UTC).astimezone().replace(tzinfo=None)

    assert position(local.isoformat(), now_ms=0) == at(NOW_MS)


@pytest.mark.usefixtures("new_york")
@pytest.mark.parametrize(
    ("now", "text", "expected"),
    [
        ("2025-07-02T03:00:00Z", "today", "2025-07-01T04:00:00Z"),  # still the first of July over there
        ("2025-07-02T03:00:00Z", "yesterday", "2025-06-30T04:00:00Z"),
        ("2025-11-03T12:00:00Z", "today", "2025-11-03T05:00:00Z"),
        ("2025-11-03T12:00:00Z", "yesterday", "2025-11-02T04:00:00Z"),  # a day of 25 hours
    ],
)
def test_days_begin_at_midnight_of_the_local_time_zone(now: str, text: str, expected: str) -> None:
    now_ms = round(datetime.fromisoformat(now).timestamp() * 1000)

    assert position(text, now_ms=now_ms) == at(round(datetime.fromisoformat(expected).timestamp() * 1000))


@pytest.mark.usefixtures("new_york")
def test_local_time_zone_is_said_where_it_matters(capsys: pytest.CaptureFixture[str]) -> None:
    say_local_day(Settings(), "--from", "yesterday", now_ms=NOW_MS)
    say_local_day(Settings(), "--from", "-15m", now_ms=NOW_MS)
    say_local_day(Settings(output=OutputFormat.JSON), "--from", "today", now_ms=NOW_MS)

    said = capsys.readouterr()
    assert said.out == ""
    assert said.err == "--from yesterday: 2023-11-13T00:00:00-05:00 (local time)\n"


@pytest.mark.parametrize(
    "text", ["tomorrow", "-5 records", "+5", "@soon", "@", "2023-13-01", "", "0001-01-01T00:00:00+23:59"]
)
def test_place_that_cannot_be_read_names_what_is_possible(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="beginning, end, an offset"):
        position(text, now_ms=NOW_MS)


@pytest.mark.parametrize("text", ["9223372036854775808", "99999999999999999999999", "end-99999999999999999999"])
def test_number_that_no_offset_can_be_is_shown_as_typed(text: str) -> None:
    with pytest.raises(typer.BadParameter, match=f"{text} exceeds the maximum offset"):
        position(text, now_ms=NOW_MS)


@pytest.mark.parametrize("text", ["@999999999999999999999", "@99999999999999999999999999"])
def test_time_after_the_year_9999_is_shown_as_typed(text: str) -> None:
    with pytest.raises(typer.BadParameter, match=f"{text} is after the year 9999"):
        position(text, now_ms=NOW_MS)


@pytest.mark.parametrize(
    ("text", "is_time"),
    [
        ("1700000000", True),
        ("1700000000000", True),
        ("1700000000000000", True),
        ("5000000", False),
        ("999999999999999999", False),
        ("-1700000000", False),
        ("@1700000000", False),
    ],
)
def test_offset_that_was_probably_meant_as_a_time(text: str, is_time: bool) -> None:
    found = position(text, now_ms=NOW_MS)

    assert found.looks_like_a_time is is_time
    assert ("did you mean `@" in found.hint) is is_time


def test_hint_names_the_time_that_was_probably_meant() -> None:
    assert "`@1700000000` (2023-11-14T22:13:20Z)" in position("1700000000", now_ms=NOW_MS).hint
