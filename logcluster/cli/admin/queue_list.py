"""The rows of `logcluster queue ls`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.text import span_text
from logcluster.cli.admin.queue_names import name_json
from logcluster.cli.admin.queue_text import age_ms
from logcluster.cli.output import note
from logcluster.model.errors import LogClusterError
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.client.admin.queue_descriptions import QueueFacts
    from logcluster.client.admin.queue_directory import QueueDirectory
    from logcluster.client.client import Client
    from logcluster.model.queue_names import QueueName

NAME_COLUMNS: Final = ["queue", "protocol", "group", "topic"]
COLUMNS: Final = [
    "queue", "protocol", "state", "depth", "in_flight", "oldest", "consumers", "dead_letters", "group", "topic",
]  # fmt: skip
_FIGURES: Final = ("depth", "in_flight", "oldest_seconds", "consumers", "has_receivers", "is_paused")
_CONCURRENT_REQUESTS: Final = 16

Row = dict[str, object]


def name_rows(directory: QueueDirectory) -> list[Row]:
    """One row for each topic of each queue."""
    return [
        name_json(name) | {"topic": topic, "partitions": list(partitions)}
        for group, name in directory.names.items()
        for topic, partitions in _topics(directory, group)
    ]


def _topics(directory: QueueDirectory, group: str) -> Sequence[tuple[str | None, Sequence[int]]]:
    if not directory.listings[group]:
        return [(None, ())]
    return [(one.topic, one.partitions) for one in directory.listings[group]]


async def counted_rows(client: Client, directory: QueueDirectory) -> list[Row]:
    """As `name_rows`, with the figures. Those that cannot be found out are None, and a note says why."""

    async def describe(name: QueueName) -> QueueFacts | LogClusterError:
        try:
            return await client.admin.queues.describe(name, listings=directory.listings[name.group])
        except LogClusterError as error:
            return error

    names = list(directory.names.values())
    found = dict(zip(directory.names, await fan_out(describe, names, limit=_CONCURRENT_REQUESTS), strict=True))
    errors = [
        error
        for facts in found.values()
        for error in ([facts] if isinstance(facts, LogClusterError) else [*facts.failures.values()][:1])
    ]
    if errors:
        note(f"warning: {count_text(len(errors), 'queue')} could not be counted: {errors[0].message}")
    letters, now_ms = await _dead_letters(client, directory), SystemClock().now_ms()
    letters = {group: count for group, count in letters.items() if not isinstance(found.get(group), LogClusterError)}
    return [
        row
        | _figures(found[str(row["group"])], row["topic"], now_ms)
        | {"dead_letters": letters.get(str(row["group"]))}
        for row in name_rows(directory)
    ]


def table_row(row: Row, directory: QueueDirectory) -> Row:
    """Format a row for people. The group and the topic are shown only where they add something."""
    name, seconds = directory.name_of(str(row["group"])), row.get("oldest_seconds")
    return row | {
        "queue": str(name),
        "state": "paused" if row.get("is_paused") else row.get("state"),
        "oldest": span_text(int(seconds * 1000)) if isinstance(seconds, float) else None,
        "consumers": "active" if row.get("has_receivers") and not row["consumers"] else row.get("consumers"),
        "topic": row["topic"] if name.protocol == "native" else None,
    }


def _figures(facts: QueueFacts | LogClusterError, topic: object, now_ms: int) -> Row:
    if not isinstance(facts, LogClusterError):
        facts = replace(
            facts,
            partitions=tuple(one for one in facts.partitions if one.topic == (topic or "")),
            failures={name: error for name, error in facts.failures.items() if name.topic == topic},
        )
    if isinstance(facts, LogClusterError) or facts.failures:
        return {"state": "unknown", **dict.fromkeys(_FIGURES)}
    oldest_ms = age_ms(facts.oldest_timestamp_ms, now_ms)
    oldest_s = None if oldest_ms is None else oldest_ms / 1000
    figures = facts.depth, facts.in_flight_count, oldest_s, facts.consumer_count, facts.has_receivers, facts.is_paused
    return {"state": facts.state, **dict(zip(_FIGURES, figures, strict=True))}


async def _dead_letters(client: Client, directory: QueueDirectory) -> dict[str, int]:
    """The counts that are known, by group."""
    from logcluster.apps.overview.dead_letter_counting import DeadLetterCounter
    from logcluster.apps.overview.view import dead_letter_counts

    groups = list(directory.names)
    try:
        caller = await client.admin.who_am_i()
        counter = DeadLetterCounter(client, SystemClock())
        found = await counter.count(
            {}, groups, sees_all=caller.is_super or not caller.rights_apply, directory=directory
        )
    except LogClusterError as error:
        note(f"warning: the dead letters could not be counted: {error.message}")
        return {}
    counts = dead_letter_counts(found.listings, found.cloud_queues)
    return {group: counts[group] for group in groups if group not in found.hidden_groups}
