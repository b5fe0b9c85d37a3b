"""Parses durations and sizes as people write them. Text that has two readings is refused."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from logcluster.model.abbreviation import abbreviated

_TIME_UNITS: Final = (
    (1, "ms", "millisecond"),
    (1_000, "s", "second"),
    (60_000, "m", "minute"),
    (3_600_000, "h", "hour"),
    (86_400_000, "d", "day"),
    (604_800_000, "w", "week"),
)
_UNITS_MS: Final = {name: unit_ms for unit_ms, short, word in _TIME_UNITS for name in (short, word, f"{word}s")}
_UNITS_BYTES: Final[dict[str, int]] = {"": 1, "b": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}
_NUMBER: Final = re.compile(r"[0-9]+(?:\.[0-9]+)?")
_SPAN: Final = re.compile(rf"({_NUMBER.pattern}) *([A-Za-z]+) *")
_SPANS: Final = re.compile(rf"(?:{_SPAN.pattern})+")
_SIZE: Final = re.compile(rf"({_NUMBER.pattern}) *([A-Za-z]*)")
_BITS: Final = re.compile(r"[KMGT]i?b")
_LENGTH_MAX: Final = 100


def parse_duration_ms(text: str, *, default_unit: str = "") -> int:
    """Read `500ms`, `1h30m`, `7d`, `1 day 12 hours` or `0`.

    Args:
        default_unit: The unit of a bare number. Without one, such a number is refused.

    Raises:
        ValueError: The text is none of these, or is ambiguous. The message says what to write.
    """
    word, shown = text.strip(), repr(abbreviated(text))
    if _NUMBER.fullmatch(word) and len(word) <= _LENGTH_MAX:
        if Decimal(word) and not default_unit:
            raise ValueError(f"{shown} has no unit; write {word}ms, {word}s, {word}m, {word}h or {word}d")
        word += default_unit or "ms"
    spans = _SPAN.findall(word) if len(word) <= _LENGTH_MAX and _SPANS.fullmatch(word) else []
    units = [unit for _, unit in spans]
    if "M" in units:
        raise ValueError(f"in {shown}, M could mean minutes, months or millions; use m for minutes, or d for days")
    units_ms = [_UNITS_MS.get(unit.lower(), 0) for unit in units]
    if not spans or not all(units_ms):
        raise ValueError(f"{shown} is not a duration; use a value such as 500ms, 10s, 2m, 1h30m or 7d")
    if units_ms != sorted(set(units_ms), reverse=True):  # as in 1m2w, where m means months
        raise ValueError(f"the units of {shown} must be in descending order, as in 1h30m; m means minutes")
    span_ms = sum(Decimal(number) * unit_ms for (number, _), unit_ms in zip(spans, units_ms, strict=True))
    if 0 < span_ms < 1:  # zero often means "off"
        raise ValueError(f"{shown} is less than a millisecond")
    return round(span_ms)


def parse_size_bytes(text: str) -> int:
    """Read `100`, `10MB`, `64KiB` or `1Gi`.

    Raises:
        ValueError: The text is none of these, or is ambiguous. The message says what to write.
    """
    word, shown = text.strip(), repr(abbreviated(text))
    match = _SIZE.fullmatch(word) if len(word) <= _LENGTH_MAX else None
    if match is None or (unit_bytes := _UNITS_BYTES.get(match[2].lower())) is None:
        raise ValueError(f"{shown} is not a size; use a value such as 100, 64KiB or 10MB")
    if _BITS.fullmatch(match[2]):
        raise ValueError(f"in {shown}, b could mean bits or bytes; write {word[:-1]}B for bytes")
    size_bytes = Decimal(match[1]) * unit_bytes
    if 0 < size_bytes < 1 or (unit_bytes == 1 and size_bytes != int(size_bytes)):
        raise ValueError(f"{shown} is not a whole number of bytes; use a value such as 100, 64KiB or 1.5GB")
    return round(size_bytes)
