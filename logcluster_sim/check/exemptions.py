"""What the simulator and the chaos suite both leave out of a verdict."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Any

from logcluster_sim.check.history import Event


def without_topics(events: Iterable[Event], topics: Collection[str]) -> list[Event]:
    """The history as if these topics had not been there: after some faults nothing is promised of some topics.

    Indexes stay, so that events still name one another.
    """
    if not topics:
        return list(events)
    kept: list[Event] = []
    for event in events:
        value = event.value
        if event.f == "send":
            if not _is_of(value[0], topics):
                kept.append(event)
        elif isinstance(value, dict) and any(_is_of(key, topics) for key in value):
            kept.append(replace(event, value={key: part for key, part in value.items() if not _is_of(key, topics)}))
        elif isinstance(value, list) and any(_is_of(key, topics) for key in value):
            kept.append(replace(event, value=[key for key in value if not _is_of(key, topics)]))
        else:
            kept.append(event)
    return kept


def _is_of(key: Any, topics: Collection[str]) -> bool:
    return isinstance(key, str) and key.rpartition("-")[0] in topics
