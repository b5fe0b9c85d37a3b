"""The longer times to live that a queue had earlier. They still hold for the records of that time."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

FORMER_TTLS_KEY: Final = "queue.message.ttl.former"
UNLIMITED_MS: Final = 10**18
_COUNT_MAX: Final = 8


def checked_former_ttls(text: str) -> str:
    pairs = text.split(",") if text else []
    if len(pairs) > _COUNT_MAX or not all(re.fullmatch(r"[0-9]{1,18}:(-1|[0-9]{1,18})", pair) for pair in pairs):
        raise ValueError(f"must be up to {_COUNT_MAX} pairs TIME:TTL, separated by commas")
    return text


@lru_cache(maxsize=1_024)
def former_ttls(text: str) -> tuple[tuple[int, int], ...]:
    """Return the end and the length of each time to live, the oldest and longest first."""
    pairs = (map(int, pair.split(":")) for pair in text.split(",") if pair)
    return tuple((end_ms, UNLIMITED_MS if ttl_ms < 0 else ttl_ms) for end_ms, ttl_ms in pairs)


def with_former_ttl(text: str, ttl_ms: int, end_ms: int) -> str:
    """Add a time to live that ends now; -1 is none. If there are too many, the oldest one replaces its successor."""
    ttl_ms = UNLIMITED_MS if ttl_ms < 0 else min(ttl_ms, UNLIMITED_MS)
    pairs = [*(pair for pair in former_ttls(text) if pair[1] > ttl_ms), (end_ms, ttl_ms)]
    if len(pairs) > _COUNT_MAX:
        pairs[:2] = [(pairs[1][0], pairs[0][1])]
    return ",".join(f"{end}:{-1 if length == UNLIMITED_MS else length}" for end, length in pairs)
