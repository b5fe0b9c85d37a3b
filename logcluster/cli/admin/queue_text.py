"""Formats queues, workers and records as table rows, JSON and lines of text. Performs no I/O.

User-supplied text (reasons, keys, client names) is shown on one line, with control characters escaped.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.text import span_text
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.admin.queue_names import name_json
from logcluster.cli.properties_column import properties_cell
from logcluster.model.internal_topics import QUEUE_TOPIC
from logcluster.model.printable import printable
from logcluster.model.text import count_text, list_text

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import ConfigValue
    from logcluster.client.admin.queue_descriptions import (
        QueuedRecord,
        QueueFacts,
        QueuePartitionFacts,
        QueueSessionFacts,
    )
    from logcluster.model.queues import QueueStall

PARTITION_COLUMNS: Final = [
    "topic", "partition", "leader", "start_offset", "end_offset", "depth", "in_flight", "delayed", "archiving",
    "oldest", "blocked_at",
]  # fmt: skip
SESSION_COLUMNS: Final = ["worker", "host", "order", "in_flight", "brokers"]
RECORD_COLUMNS: Final = [
    "partition", "offset", "state", "deliveries", "failures", "last_reason", "age", "key", "value",
]  # fmt: skip
_BLOCKED_SHOWN_MAX: Final = 3
_ID_LETTERS: Final = 8
_LETTERS_MAX: Final = 60


def plain(text: str, length_max: int | None = None) -> str:
    """A user's text on one line; what cannot be printed is written out."""
    shown = printable(text[:length_max])
    return shown if length_max is None or len(text) <= length_max else f"{shown}…"


def age_ms(timestamp_ms: int | None, now_ms: int) -> int | None:
    """How old something is; what has a time to come is as old as nothing."""
    return None if timestamp_ms is None else max(0, now_ms - timestamp_ms)


def total_json(facts: QueueFacts, *, now_ms: int) -> dict[str, object]:
    """All queues of a group in a few numbers."""
    oldest_ms = age_ms(facts.oldest_timestamp_ms, now_ms)
    return {
        **({"group": facts.group} if facts.name is None else name_json(facts.name)),
        "state": facts.state,
        "is_paused": facts.is_paused,
        "depth": facts.depth,
        "in_flight": facts.in_flight_count,
        "delayed": facts.delayed_count,
        "archiving": facts.archiving_count,
        "oldest_seconds": None if oldest_ms is None else oldest_ms / 1000,
        "blocked_partitions": len(facts.blocked),
        "stalled_partitions": len(facts.stalls),
        "unknown_partitions": len(facts.failures),
        "hidden_partitions": facts.hidden_partition_count,
        "offline_coordinators": facts.offline_coordinator_count,
        "workers": facts.consumer_count,
        "has_receivers": facts.has_receivers,
    }


def total_line(facts: QueueFacts, *, now_ms: int) -> str:
    """Summarize all queues of a group in one line."""
    parts = [f"{count_text(facts.depth, 'record')} unfinished"]
    if facts.depth:
        parts.append(f"{facts.in_flight_count:,} in flight")
    if facts.delayed_count:
        parts.append(f"{facts.delayed_count:,} delayed")
    if facts.archiving_count:
        parts.append(f"{facts.archiving_count:,} being dead-lettered")
    if facts.oldest_timestamp_ms is not None:
        parts.append(f"oldest {span_text(age_ms(facts.oldest_timestamp_ms, now_ms))} old")
    parts += [*_consumers_text(facts), *["paused"] * facts.is_paused]
    blocked = [f"{item.topic}-{item.partition} blocked at {item.blocked_offset}" for item in facts.blocked]
    parts += blocked[:_BLOCKED_SHOWN_MAX]
    if len(blocked) > _BLOCKED_SHOWN_MAX:
        parts.append(f"{len(blocked) - _BLOCKED_SHOWN_MAX} more blocked")
    if facts.hidden_partition_count:
        parts.append(f"excluding {count_text(facts.hidden_partition_count, 'partition')} that you may not describe")
    if reasons := [stall.reason for stall in facts.stalls if stall.reason not in ("blocked", "log-pinned")]:
        parts.append(f"{count_text(len(reasons), 'partition')} stalled ({plain(', '.join(dict.fromkeys(reasons)))})")
    if facts.failures:
        parts.append(f"{count_text(len(facts.failures), 'partition')} unknown")
    if facts.offline_coordinator_count:
        offline = count_text(facts.offline_coordinator_count, "partition")
        parts.append(f"may be incomplete: {offline} of {QUEUE_TOPIC} offline")
    return "; ".join(parts)


def _consumers_text(facts: QueueFacts) -> list[str]:
    noun = "worker" if facts.name is None or facts.name.protocol == "native" else "consumer"
    if facts.consumer_count:
        return [count_text(facts.consumer_count, noun)]
    return ["receivers are active"] if facts.has_receivers else [] if facts.state == "unknown" else [f"no {noun}s"]


def partition_json(item: QueuePartitionFacts) -> dict[str, object]:
    """A queue in one partition."""
    return {
        "topic": item.topic,
        "partition": item.partition,
        "leader": item.leader_id,
        "start_offset": item.start_offset,
        "end_offset": item.end_offset,
        "depth": item.depth,
        "in_flight": item.in_flight_count,
        "delayed": item.delayed_count,
        "archiving": item.archiving_count,
        "oldest_timestamp_ms": item.oldest_timestamp_ms,
        "blocked_at": item.blocked_offset,
        "long_delivery": None if item.long_delivery is None else item.long_delivery._asdict(),
        "stall": None
        if item.stall is None
        else {"reason": item.stall.reason, "message": item.stall.message, "hint": item.stall.hint},
    }


def stall_lines(stalls: Iterable[QueueStall]) -> list[str]:
    """Why partitions make no progress, and what to do about it."""
    lines: list[str] = []
    for stall in stalls:
        state = "keeps finished records" if stall.reason == "log-pinned" else "is stalled"
        lines += [f"{stall.topic}-{stall.partition} {state}: {stall.message}", f"  hint: {stall.hint}"]
    return lines


def partition_row(item: QueuePartitionFacts, *, now_ms: int) -> dict[str, object]:
    """Format one partition of a queue as a table row."""
    return partition_json(item) | {"oldest": span_text(age_ms(item.oldest_timestamp_ms, now_ms))}


def session_json(session: QueueSessionFacts) -> dict[str, object]:
    """A worker."""
    return {
        "session_id": session.session_id,
        "client_id": session.client_id,
        "host": session.host,
        "order": session.order,
        "in_flight": session.in_flight_count,
        "brokers": list(session.broker_ids),
    }


def session_row(session: QueueSessionFacts) -> dict[str, object]:
    """Format a worker as a table row."""
    names = [plain(session.client_id), plain(session.session_id[:_ID_LETTERS])]
    return session_json(session) | {
        "worker": "/".join(name for name in names if name),
        "host": plain(session.host) or "-",
    }


def describe_json(facts: QueueFacts, policy: Mapping[str, ConfigValue], *, now_ms: int) -> dict[str, object]:
    """Everything about a group's queues."""
    return {
        **total_json(facts, now_ms=now_ms),
        "partitions": [partition_json(item) for item in facts.partitions],
        "unknown": [
            {"topic": name.topic, "partition": name.partition, "error": error.message}
            for name, error in facts.failures.items()
        ],
        "sessions": [session_json(session) for session in facts.sessions],
        "policy": {key: entry.value for key, entry in policy.items() if not entry.is_default},
    }


def policy_line(policy: Mapping[str, ConfigValue]) -> str:
    """What is not as by default."""
    changed = [f"{key}={plain(entry.value)}" for key, entry in policy.items() if not entry.is_default]
    return f"policy: {' '.join(changed)}" if changed else "policy: all defaults"


def topic_limits(group: str, config: Mapping[str, ConfigValue]) -> dict[str, str]:
    """The queue settings of a topic that are set and apply to this group."""
    if "queue.group" not in config or config["queue.group"].value != group:
        return {}
    return {
        key: entry.value
        for key, entry in config.items()
        if key.startswith("queue.") and key != "queue.group" and not entry.is_default
    }


def limit_lines(limits: Mapping[str, Mapping[str, str] | None]) -> list[str]:
    """One line for each topic that has limits, or whose settings are unknown (None)."""
    return [
        f"limits of {topic}: " + ("unknown" if found is None else " ".join(map("=".join, found.items())))
        for topic, found in limits.items()
    ]


def queued_json(item: QueuedRecord) -> dict[str, object]:
    """An unfinished record, with the fields that `consume` has, too."""
    from logcluster.core.message.forms import message_json

    return {
        **message_json(item.record),
        "state": item.state,
        "deliveries": item.delivery_count,
        "failures": item.failure_count,
        "last_reason": item.last_reason or None,
        "not_before_ms": item.not_before_ms,
        "session_id": item.session_id,
    }


def queued_row(item: QueuedRecord, *, now_ms: int) -> dict[str, object]:
    """Format an unfinished record as a table row."""
    record, state = item.record, item.state.replace("_", " ")
    if item.session_id is not None:
        state += f", {plain(item.session_id[:_ID_LETTERS])}"
    elif item.not_before_ms is not None:
        state += f" until {time_text(item.not_before_ms)[:19]}"
    return {
        "partition": record.partition,
        "offset": record.offset,
        "state": state,
        "deliveries": item.delivery_count,
        "failures": item.failure_count,
        "last_reason": plain(item.last_reason, _LETTERS_MAX) or "-",
        "age": span_text(age_ms(record.timestamp_ms, now_ms)),
        "key": bytes_text(record.key),
        "value": bytes_text(record.value),
        "properties": properties_cell(record),
    }


def offsets_text(offsets: Iterable[int]) -> str:
    """`offset 3`, `offsets 3, 4`."""
    return list_text("offset", list(offsets))


def bytes_text(data: bytes | None) -> str:
    """The start of a key or a value, on one line."""
    return "-" if data is None else plain(data.decode(errors="replace"), _LETTERS_MAX)
