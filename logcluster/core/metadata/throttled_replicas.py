"""Kafka's lists of throttled replicas, which are topic settings: `*`, or `PARTITION:BROKER` pairs with commas."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from logcluster.core.metadata.config_keys import Parser

LEADER_REPLICAS_KEY: Final = "leader.replication.throttled.replicas"
FOLLOWER_REPLICAS_KEY: Final = "follower.replication.throttled.replicas"
_PAIR: Final = re.compile(r"([0-9]{1,10}):([0-9]{1,10})")
_INVALID_PART: Final = re.compile(rf",(?!\s*(?:{_PAIR.pattern}\s*)?(?:,|\Z))")


@lru_cache(maxsize=8)
def _pairs(text: str) -> frozenset[tuple[int, int]] | None:
    """None stands for all replicas."""
    if text.strip() == "*":
        return None
    return frozenset((int(found[1]), int(found[2])) for found in _PAIR.finditer(text))


def _checked(text: str) -> str:
    # Not with `_pairs`, whose result takes twenty times the memory of the text.
    if text.strip() != "*" and _INVALID_PART.search("," + text):
        raise ValueError("must be *, or a list such as 0:1,0:2 of partition numbers and broker IDs")
    return text


replica_list: Final = Parser("list", "`*`, or `PARTITION:BROKER` pairs", _checked)


def is_listed(text: str, partition: int, broker_id: int) -> bool:
    """Whether a valid list contains this replica."""
    pairs = _pairs(text)
    return pairs is None or (partition, broker_id) in pairs
