"""Parses log positions as users type them: the beginning or end, an offset, the last records, or a time.

`consume --from`, `consume --until`, `group reset --to` and `topic delete-records --before` share this parser. Times
without a zone are local. All parsed times are milliseconds since the Unix epoch.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import UTC, datetime, time, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Final

import typer

from logcluster.cli.global_options import Settings
from logcluster.cli.output import note
from logcluster.cli.values import duration_ms

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import LastRecords
    from logcluster.client.records import Point

OFFSET_MAX: Final = 2**63 - 1
TIME_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999."""
_LAST: Final = re.compile(r"(?:end)?-([0-9]+)")
_AGO: Final = re.compile(r"-(?:[0-9.]+[A-Za-z]+)+")
_SINCE_1970: Final = re.compile(r"@([0-9]+)(\.[0-9]+)?")
_UNITS: Final = ((10**17, 10**6), (10**14, 10**3), (10**11, 1))
"""For nanoseconds, microseconds and milliseconds: the smallest number read in that unit, and the units per millisecond.

Smaller numbers are seconds. Each unit covers the years 1973 to 5138, so a record's timestamp is never ambiguous.
"""
_PLAUSIBLE_MS: Final = range(1_000_000_000_000, 4_102_444_800_000)
"""The years 2001 to 2099. An offset beyond the end of a log that falls in this range was probably meant as a time."""


class PositionKind(StrEnum):
    """The way in which a position is specified."""

    BEGINNING = "beginning"
    END = "end"
    LAST = "last"
    OFFSET = "offset"
    TIMESTAMP = "timestamp"


@dataclass(frozen=True, slots=True)
class Position:
    """A position in every partition: its beginning, its end, some records before the end, an offset, or a time."""

    kind: PositionKind
    value: int = 0
    """The offset, the number of records before the end, or a timestamp in milliseconds."""
    typed: str = field(default="", compare=False)
    """The text that the user typed, for messages."""

    @property
    def point(self) -> Point | LastRecords:
        """The position as the admin client takes it."""
        from logcluster.client.admin.group_descriptions import LastRecords
        from logcluster.client.records import Timestamp

        if self.kind is PositionKind.BEGINNING:
            return "earliest"
        if self.kind is PositionKind.END:
            return "end"
        if self.kind is PositionKind.LAST:
            return LastRecords(self.value)
        return self.value if self.kind is PositionKind.OFFSET else Timestamp(self.value)

    @property
    def looks_like_a_time(self) -> bool:
        """Whether this offset was probably meant as a time."""
        return self.kind is PositionKind.OFFSET and _since_1970_ms(self.value) in _PLAUSIBLE_MS

    @property
    def hint(self) -> str:
        """What to write instead of an offset that no log has."""
        if not self.looks_like_a_time:
            return "use `end` for the end of each partition; `logcluster topic describe TOPIC` shows the offsets"
        moment = datetime.fromtimestamp(_since_1970_ms(self.value) // 1000, UTC)
        return f"a Unix timestamp must start with @; did you mean `@{self.value}` ({moment:%Y-%m-%dT%H:%M:%SZ})?"


def position(text: str, *, now_ms: int) -> Position:
    """Read `beginning`, `end`, an offset, `-5` (the last five of each partition), or a time; see `time_ms`.

    Raises:
        typer.BadParameter: it is none of these.
    """
    word = text.strip().lower()
    if word in {"beginning", "earliest", "start"}:
        return Position(PositionKind.BEGINNING, typed=text)
    if word in {"end", "latest"}:
        return Position(PositionKind.END, typed=text)
    if word.isascii() and word.isdigit():
        return Position(PositionKind.OFFSET, _offset(text, word), typed=text)
    if match := _LAST.fullmatch(word):
        return Position(PositionKind.LAST, _offset(text, match[1]), typed=text)
    return Position(PositionKind.TIMESTAMP, time_ms(text.strip(), now_ms=now_ms), typed=text)


def _offset(text: str, digits: str) -> int:
    if len(digits) > 19 or int(digits) > OFFSET_MAX:
        raise typer.BadParameter(
            f"{text} exceeds the maximum offset; a Unix timestamp must start with @, as in @1700000000"
        )
    return int(digits)


def time_ms(text: str, *, now_ms: int) -> int:
    """Read a time, in milliseconds since 1970.

    `now`, `today` and `yesterday` (their beginning), `-15m` or `-1h30m` (that long ago), ISO 8601, or `@` and a number
    since 1970, whose size tells seconds, milliseconds, microseconds and nanoseconds apart.

    Raises:
        typer.BadParameter: it is none of these.
    """
    word = text.lower()
    if word == "now":
        return now_ms
    if word in {"today", "yesterday"}:
        return _midnight_ms(now_ms, days_ago=int(word == "yesterday"))
    if match := _SINCE_1970.fullmatch(text):
        return _number_ms(text, match[1], match[2])
    if _AGO.fullmatch(text):
        return max(0, now_ms - duration_ms(text[1:]))
    try:
        # A time without zone is read as local time by astimezone().
        return max(0, int(datetime.fromisoformat(text.upper()).astimezone().timestamp() * 1000))
    except (ValueError, OverflowError) as error:
        raise typer.BadParameter(
            f"{text!r} is not a valid position; use beginning, end, an offset, -5 (the last five offsets), or a time "
            "such as -15m, -1h30m, today, yesterday, now, 2026-11-22T08:00 or @1700000000"
        ) from error


def say_local_day(settings: Settings, option: str, text: str, *, now_ms: int) -> None:
    """Note on standard error when `today` and `yesterday` began: that depends on the local time zone."""
    word = text.strip().lower()
    if word in {"today", "yesterday"} and not settings.is_json:
        moment = datetime.fromtimestamp(time_ms(word, now_ms=now_ms) / 1000, UTC).astimezone()
        note(f"{option} {word}: {moment.isoformat(timespec='seconds')} (local time)")


def _midnight_ms(now_ms: int, *, days_ago: int) -> int:
    day = datetime.fromtimestamp(now_ms / 1000, UTC).astimezone().date() - timedelta(days=days_ago)
    return int(datetime.combine(day, time.min).astimezone().timestamp() * 1000)


def _number_ms(text: str, digits: str, fraction: str | None) -> int:
    number = int(digits) if len(digits) <= 21 else TIME_MS_MAX**2
    found_ms = _since_1970_ms(number)
    if fraction is not None:
        if number >= _UNITS[-1][0]:
            raise typer.BadParameter(f"{text}: only a timestamp in seconds can have a fraction")
        found_ms += int(float(fraction) * 1000)
    if found_ms > TIME_MS_MAX:
        raise typer.BadParameter(f"{text} is after the year 9999")
    return found_ms


def _since_1970_ms(number: int) -> int:
    for least, per_ms in _UNITS:
        if number >= least:
            return number // per_ms
    return number * 1000
