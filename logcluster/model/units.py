"""Parses durations and sizes as people write them."""

from __future__ import annotations

import re
from typing import Final

_UNITS_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_SPAN: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d|w)")
_SPANS: Final = re.compile(rf"(?:{_SPAN.pattern})+")
_SIZES: Final = {"": 1, "b": 1, "k": 1_000, "kb": 1_000, "kib": 1024, "m": 10**6, "mb": 10**6, "mib": 1024**2,
                 "g": 10**9, "gb": 10**9, "gib": 1024**3, "t": 10**12, "tb": 10**12, "tib": 1024**4}  # fmt: skip
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?)\s*([a-z]*)")


def parse_duration_ms(text: str) -> int | None:
    """Read `500ms`, `10s`, `1h30m`, `7d` or `1w`. Returns None for anything else, including a bare number."""
    word = text.strip().lower()
    if _SPANS.fullmatch(word) is None:
        return None
    return round(sum(float(number) * _UNITS_MS[unit] for number, unit in _SPAN.findall(word)))


def parse_size_bytes(text: str) -> int | None:
    """Read `100`, `64KiB` or `10MB`. Returns None for anything else."""
    match = _SIZE.fullmatch(text.strip().lower())
    if match is None or match[2] not in _SIZES:
        return None
    return round(float(match[1]) * _SIZES[match[2]])
