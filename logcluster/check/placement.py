"""Sends whose partition the broker chooses. A history names it `TOPIC-?` for as long as the client does not know it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from logcluster.check.history import Event

UNKNOWN_PARTITION: Final = "-?"


def with_partitions(events: Sequence[Event]) -> Sequence[Event]:
    """Give each such send the first partition of its topic in which its value was confirmed or read."""
    unplaced = {event.index for event in events if _is_send(event) and event.value[0].endswith(UNKNOWN_PARTITION)}
    if not unplaced:
        return events
    keys: dict[tuple[str, str], str] = {}
    for event in events:
        if event.f == "poll" and isinstance(event.value, dict):
            for key, records in event.value.items():
                for _, value in records:
                    keys.setdefault((_unknown(key), value), key)
        elif _is_send(event) and event.index not in unplaced:
            keys.setdefault((_unknown(event.value[0]), event.value[2]), event.value[0])

    def placed(event: Event) -> Event:
        key, offset, value = event.value
        return replace(event, value=[keys.get((key, value), key), offset, value])

    return [placed(event) if event.index in unplaced else event for event in events]


def _is_send(event: Event) -> bool:
    return event.f == "send" and bool(event.value) and isinstance(event.value[0], str)


def _unknown(key: str) -> str:
    return key.rpartition("-")[0] + UNKNOWN_PARTITION
