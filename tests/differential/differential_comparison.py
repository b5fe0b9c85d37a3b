"""Finds the differences between two recorded sessions, and reads those listed in kafka-compatibility.md."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from typing import Any

from differential_session import Exchange, codes

MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "kafka-compatibility.md"
HEADING = "\n## Differences by request\n"
Key = tuple[str, str]
"""API and situation."""


@dataclass
class Difference:
    """How the responses in one situation differ: in their error codes, or else in other fields."""

    kafka_codes: set[int | str] = field(default_factory=set)
    own_codes: set[int | str] = field(default_factory=set)
    fields: set[str] = field(default_factory=set)
    example: str = field(default="", compare=False)


def add_differences(found: dict[Key, Difference], kafka: Sequence[Exchange], own: Sequence[Exchange]) -> None:
    """Compare two runs of one case."""
    for (key, theirs), (own_key, ours) in zip(_by_situation(kafka), _by_situation(own), strict=True):
        assert key == own_key
        # One side may need a second request (MEMBER_ID_REQUIRED); the first responses then differ already.
        for expected, actual in zip(theirs, ours, strict=False):
            fields = dict(_different_fields(expected.response, actual.response, ""))
            if not fields:
                continue
            difference = found.setdefault(key, Difference())
            difference.example = f"version {actual.version}, (Kafka, logcluster): {fields}"[:600]
            if _outcome(expected) != _outcome(actual):
                difference.kafka_codes |= _outcome(expected)
                difference.own_codes |= _outcome(actual)
            else:
                difference.fields |= set(fields)


def _by_situation(exchanges: Sequence[Exchange]) -> list[tuple[Key, list[Exchange]]]:
    return [(key, list(group)) for key, group in groupby(exchanges, lambda one: (one.api, one.situation))]


def _outcome(exchange: Exchange) -> set[int | str]:
    return {"disconnects"} if "disconnected" in exchange.response else {*codes(exchange.response)} or {0}


def _different_fields(expected: Any, actual: Any, name: str) -> Iterator[tuple[str, tuple[Any, Any]]]:
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in sorted({*expected, *actual}):
            yield from _different_fields(expected.get(key), actual.get(key), key)
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for theirs, ours in zip(expected, actual, strict=True):
            yield from _different_fields(theirs, ours, name)
    elif expected != actual:
        yield name, (expected, actual)


def documented(text: str) -> dict[Key, Difference]:
    """Read the table: API, situations separated by semicolons, Kafka's codes, our codes, fields in backticks, note."""
    section = text.partition(HEADING)[2].partition("\n## ")[0]
    found: dict[Key, Difference] = {}
    for row in [line for line in section.splitlines() if line.startswith("|")][2:]:
        apis, situations, kafka, own, fields, note = (cell.strip() for cell in row.strip("|").split("|"))
        assert note, f"a difference needs an explanation: {row}"
        for key in ((api, situation) for api in apis.split(", ") for situation in situations.split("; ")):
            assert key not in found, f"listed twice: {key}"
            found[key] = Difference(_codes(kafka), _codes(own), set(re.findall(r"`([^`]+)`", fields)))
    return found


def _codes(cell: str) -> set[int | str]:
    return {word if word.isalpha() else int(word) for word in cell.split(", ") if word}
