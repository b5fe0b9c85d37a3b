"""The filters that templates use to show values. An unknown value is None, and is shown as a dash."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from markupsafe import Markup, escape

from logcluster.apps.overview.text import span_text
from logcluster.model.abbreviation import abbreviated
from logcluster.model.printable import printable
from logcluster.model.text import count_text, format_size

UNKNOWN: Final = "–"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_INVISIBLE: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
_CODE: Final = re.compile("`([^`\n]+)`")


def visible(value: object) -> object:
    """Applied to all output: spells out control characters, which could hide text or reverse what follows it."""
    if value is None:
        return UNKNOWN
    if not isinstance(value, str) or isinstance(value, Markup) or value.isprintable():
        return value
    return _INVISIBLE.sub(lambda found: printable(found[0]), value)


def verbatim(value: object) -> Markup:
    """Escape a form value without spelling out its control characters, so that it is sent back unchanged."""
    return Markup() if value is None else escape(value)


def number(value: float | None) -> str:
    """`1,234,567`."""
    return UNKNOWN if value is None else f"{value:,}" if isinstance(value, int) else f"{value:,.0f}"


def compact(value: float | None) -> str:
    """About three digits: `0.25`, `12.5`, `950`, `1.2k`, `34M`."""
    if value is None:
        return UNKNOWN
    for suffix in ("", "k", "M", "B"):
        if abs(value) < 999.5 or suffix == "B":
            break
        value /= 1000
    digits = 0 if abs(value) >= 99.95 else 1 if abs(value) >= 1 else 2
    return f"{round(value, digits):,g}{suffix}"


def size(size_bytes: float | None) -> str:
    """`1.5 GiB`."""
    return UNKNOWN if size_bytes is None else format_size(size_bytes)


def rate(per_second: float | None) -> str:
    """`1.2k/s`."""
    return UNKNOWN if per_second is None else f"{compact(per_second)}/s"


def byte_rate(per_second: float | None) -> str:
    """`1.5 MiB/s`."""
    return UNKNOWN if per_second is None else f"{format_size(per_second)}/s"


def percent(value: float | None) -> str:
    """`42%`."""
    return UNKNOWN if value is None else f"{value:.0f}%"


def span(span_ms: float | None) -> str:
    """Milliseconds as `250 ms` or `3m 20s`."""
    return UNKNOWN if span_ms is None else span_text(max(0, span_ms)) if span_ms else "0 s"


def seconds(span_s: float | None) -> str:
    """Seconds as `250 ms` or `3m 20s`."""
    return span(None if span_s is None else span_s * 1000)


def iso_time(time_ms: int | None) -> str:
    """`2026-03-01T14:30:00.000Z`, or an empty string if the time is unknown or beyond the calendar."""
    try:
        moment = None if time_ms is None else _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:
        moment = None
    return "" if moment is None else moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def time(time_ms: int | None, style: str = "seconds") -> Markup:
    """A time, which the browser shows in the viewer's zone.

    Args:
        style: `seconds` or `millis` for date and time, `clock` for hours and minutes, `relative` for `5 min ago`.
    """
    if not (iso := iso_time(time_ms)):
        return escape(UNKNOWN if time_ms is None else f"{time_ms} ms")
    text = {"clock": iso[11:16], "millis": iso[:23]}.get(style, iso[:19]).replace("T", " ")
    return Markup('<time datetime="{}" data-style="{}">{} UTC</time>').format(iso, style, text)


def prose(text: str) -> Markup:
    """A message or hint of the cluster as a sentence, with its `commands` set as code."""
    first_word = text.partition(" ")[0].rstrip(",:")
    if first_word.isalpha() and first_word.islower():
        text = text[0].upper() + text[1:]
    parts = _CODE.split(str(visible(text if not text or text.endswith((".", "?", "!")) else f"{text}.")))
    return Markup().join(Markup("<code>{}</code>").format(part) if at % 2 else part for at, part in enumerate(parts))


def name(text: str, length_max: int = 120) -> str:
    """A name chosen by a user, on one line and of limited length."""
    return printable(abbreviated(text, length_max))


UNITS: Final[dict[str, Callable[[float | None], str]]] = {
    unit.__name__: unit for unit in (number, compact, size, rate, byte_rate, percent, span, seconds)
}
"""The filters that can label a chart."""
FILTERS: Final[dict[str, Callable[..., Any]]] = {
    **UNITS,
    **{one.__name__: one for one in (verbatim, iso_time, time, prose, name, printable)},
    "counted": count_text,
}
