"""Sends whose partition the broker chooses. A history names it `TOPIC-?` for as long as the client does not know it.

A send with `by_key` names the partition of its key, but may move to another one if partitions are added meanwhile.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from logcluster_sim.check.history import Event

UNKNOWN_PARTITION: Final = "-?"


def with_partitions(events: Sequence[Event]) -> Sequence[Event]:
    """Give each such send the first partition of its topic in which its value was confirmed or read."""
    sends = [event for event in events if _is_send(event)]
    by_key = {(event.value[0], event.value[2]) for event in sends if event.meta.get("by_key")}
    unplaced = {
        event.index
        for event in sends
        if event.value[0].endswith(UNKNOWN_PARTITION)
        or (event.type != "ok" and (event.value[0], event.value[2]) in by_key)
    }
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
        found = keys.get((_unknown(key), value), key)
        has_moved = found != key and (key, value) in by_key
        return replace(event, value=[found, offset, value], meta=event.meta | ({"moved": True} if has_moved else {}))

    return [placed(event) if event.index in unplaced else event for event in events]


def _is_send(event: Event) -> bool:
    return event.f == "send" and bool(event.value) and isinstance(event.value[0], str)


def _unknown(key: str) -> str:
    return key.rpartition("-")[0] + UNKNOWN_PARTITION
