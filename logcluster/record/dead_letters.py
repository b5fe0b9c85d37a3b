"""Dead letters: copies of records that could not be processed, with headers that give their origin and the reason.

The record's own headers come first. If a name occurs more than once, the last one applies: a record that is
dead-lettered again has two histories, and loses the last one when it is redriven. Times are milliseconds since the Unix
epoch.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple
from zlib import crc32

from logcluster.model.header_names import EXPIRES_AT_HEADER, LETTER_HEADERS
from logcluster.model.limits import HEADERS_PER_RECORD_MAX
from logcluster.record.builder import Headers

REDRIVE_COUNT_HEADER: Final = LETTER_HEADERS + "redrive-count"
"""Stays with a record that was sent back: how often that has happened."""
SETTLED_HEADER: Final = LETTER_HEADERS + "settled"
"""Marks a record that is no letter, but says of letters in its partition that they are settled, and how: "redriven" or
"purged". Its value has their offsets: single ones, and ranges with both ends, as in `3,7-12`."""
_DIGITS_MAX: Final = 18


class LetterHistory(NamedTuple):
    """The origin of a dead letter and the reason for its failure."""

    topic: str
    """The original topic."""
    partition: int
    """The original partition."""
    offset: int
    """The original offset, or -1 for the dead letter of an AMQP queue, which does not record it."""
    timestamp_ms: int
    """The timestamp of the original record, in milliseconds since 1970."""
    group: str
    """The group that could not process the record."""
    reason: str
    """One of `"rejected"`, `"failed"`, `"expired"`, `"overflow"` and `"operator"`."""
    error: str
    """The description of the last failure."""
    delivery_count: int
    """How many times the record was delivered."""
    failure_count: int
    """How many deliveries failed."""
    first_delivered_ms: int
    """The time of the first delivery, in milliseconds since 1970, or 0 if none was recorded."""
    time_ms: int
    """When the record became a dead letter, in milliseconds since 1970."""
    expires_at_ms: int = 0
    """When the record's time to live expires, in milliseconds since 1970, or 0 if it has none."""


_NAMES: Final[Mapping[str, str]] = {field: LETTER_HEADERS + field.replace("_", "-") for field in LetterHistory._fields}
_FIELDS: Final = {name: field for field, name in _NAMES.items()}
_TEXTS: Final = frozenset({"topic", "group", "reason", "error"})
_TRACEBACK: Final = f"{LETTER_HEADERS}traceback"


def letter_headers(headers: Headers, history: LetterHistory, traceback: str = "") -> list[tuple[str, bytes | None]]:
    """The headers of a letter made of a record with `headers`.

    Its time to live ends here: nobody would ever read it otherwise. Of a record with nearly as many headers as there
    may be, the first ones make room.
    """
    own = [header for header in headers if header[0] != EXPIRES_AT_HEADER]
    new = [(_NAMES[field], str(value).encode()) for field, value in zip(history._fields, history, strict=True)]
    new.append((_TRACEBACK, traceback.encode()))
    return [*own[max(0, len(own) + len(new) - HEADERS_PER_RECORD_MAX) :], *new]


def read_history(headers: Iterable[tuple[str, bytes | None]]) -> LetterHistory | None:
    """The history of a letter; None: it is none."""
    values: dict[str, str | int] = {}
    for name, value in headers:
        field = _FIELDS.get(name)
        if field is None or value is None:
            continue
        if field in _TEXTS:
            values[field] = value.decode(errors="replace")
        elif value.isdigit() and len(value) <= _DIGITS_MAX:
            values[field] = int(value)
    if not values.keys() >= {"topic", "partition", "offset"}:
        return None
    return LetterHistory(**{field: values.get(field, "" if field in _TEXTS else 0) for field in _NAMES})  # type: ignore[arg-type]


def read_traceback(headers: Sequence[tuple[str, bytes | None]]) -> str:
    """The traceback of a letter's last history. One written by 0.2.0 has none, and does not inherit an earlier one."""
    for name, value in reversed(headers):
        if name == _TRACEBACK:
            return (value or b"").decode(errors="replace")
        if name == _NAMES["topic"]:
            break
    return ""


def redriven_headers(headers: Sequence[tuple[str, bytes | None]]) -> list[tuple[str, bytes | None]]:
    """The headers with which a letter goes back: without its last history, and with the count of such returns."""
    left: list[tuple[str, bytes | None]] = []
    removed: set[str] = set()
    for name, value in reversed(headers):
        if name == REDRIVE_COUNT_HEADER:
            continue
        if (name in _FIELDS or name == _TRACEBACK) and name not in removed:
            removed.add(name)
        else:
            left.append((name, value))
    return [*reversed(left), (REDRIVE_COUNT_HEADER, b"%d" % (redrive_count(headers) + 1))]


def redrive_count(headers: Iterable[tuple[str, bytes | None]]) -> int:
    """How often a record was sent back from the dead letters."""
    count = 0
    for name, value in headers:
        if name == REDRIVE_COUNT_HEADER and value is not None and value.isdigit() and len(value) <= _DIGITS_MAX:
            count = int(value)
    return count


def content_checksum(key: bytes | None, value: bytes | None) -> int:
    """Identifies the original of a letter: after a topic was recreated, its offset holds another record."""
    return crc32(value or b"", crc32(key or b""))


def settled_value(offsets: Sequence[int]) -> bytes:
    """The value of a mark that says of these ascending offsets that they are settled."""
    ranges: list[tuple[int, int]] = []
    for offset in offsets:
        if ranges and ranges[-1][1] == offset - 1:
            ranges[-1] = (ranges[-1][0], offset)
        else:
            ranges.append((offset, offset))
    return ",".join(f"{first}-{last}" if first < last else f"{first}" for first, last in ranges).encode()


def settled_offsets(headers: Iterable[tuple[str, bytes | None]], value: bytes | None) -> list[range] | None:
    """What a mark says is settled; None: the record is no mark."""
    if value is None or not any(name == SETTLED_HEADER for name, _ in headers):
        return None
    found = []
    for part in value.split(b","):
        first, _, last = part.partition(b"-")
        if not first.isdigit() or not (last or first).isdigit() or len(part) > 2 * _DIGITS_MAX + 1:
            return None
        found.append(range(int(first), int(last or first) + 1))
    return found
