"""What `topic describe` and `partition ls` show of the object store: where the records are, and what fails."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

from logcluster.apps.overview.tiered_leaders import describe_leaders, store_state
from logcluster.cli.connection import partition_row
from logcluster.cli.output import note, print_table
from logcluster.model.errors import LogClusterError
from logcluster.model.text import format_size

if TYPE_CHECKING:
    from logcluster.cli.global_options import Settings
    from logcluster.client.admin.descriptions import ReplicaFacts
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts

Leaders = Mapping[tuple[bytes, int], "ReplicaFacts"]
"""The leaders' replicas, by topic ID and partition."""
WAIT_MS_MAX: Final = 3_000
_FIELDS: Final = (
    "local_start_offset",
    "local_size_bytes",
    "remote_start_offset",
    "remote_end_offset",
    "remote_size_bytes",
    "remote_segment_count",
)


async def ask_leaders(settings: Settings, client: Client, topics: Sequence[TopicFacts]) -> Leaders:
    """Describe the leaders' replicas of the tiered topics. A broker that is slow is left out, with a note."""
    found = await describe_leaders(client, topics, wait_ms=min(WAIT_MS_MAX, settings.timeout_ms // 3))
    for broker_id, reason in found.failures.items():
        note(f"broker {broker_id} did not describe its replicas: {reason}")
    return found.replicas


def partition_rows(topic: TopicFacts, leaders: Leaders) -> list[dict[str, Any]]:
    """The rows of a topic's partitions. A problem with the store replaces the state `ok`."""
    rows = []
    for partition in topic.partitions:
        row, leader = partition_row(topic.name, partition), leaders.get((topic.topic_id, partition.partition))
        if leader is not None and leader.remote is not None:
            problems = leader.remote.problems
            row["remote_problems"] = list(map(asdict, problems))
            if problems and row["state"] == "ok":
                row["state"] = store_state(problems[0].kind)
        rows.append(row)
    return rows


def note_problems(rows: Sequence[dict[str, Any]]) -> None:
    """Print the causes of the states that `partition_rows` has found."""
    for row in rows:
        for problem in row.get("remote_problems", ()):
            note(f"warning: {row['topic']}-{row['partition']}: {problem['message']} ({store_state(problem['kind'])})")
            if problem["hint"]:
                note(f"  next: {problem['hint']}")


async def problem_rows(settings: Settings, client: Client, wanted: Set[tuple[str, int]]) -> list[dict[str, Any]]:
    """The rows for `note_problems` of some partitions, which are given as topic and number."""
    try:
        known = await client.admin.list_topics() if wanted else {}
    except LogClusterError as error:
        note(f"warning: cannot check the object store: {error.message}")
        return []
    topics = [known[name] for name in sorted({name for name, _ in wanted}) if name in known]
    leaders = await ask_leaders(settings, client, topics)
    rows = (row for topic in topics for row in partition_rows(topic, leaders))
    return [row for row in rows if (row["topic"], row["partition"]) in wanted]


def remote_rows(topic: TopicFacts, leaders: Leaders) -> list[dict[str, int | None]]:
    """The fields to add to each partition's row; empty if the topic is not tiered."""
    replicas = [leaders.get((topic.topic_id, partition.partition)) for partition in topic.partitions]
    return list(map(_row, replicas)) if any(one is not None and one.remote is not None for one in replicas) else []


def _row(replica: ReplicaFacts | None) -> dict[str, int | None]:
    if replica is None:
        return dict.fromkeys(_FIELDS)
    start_offset, remote = replica.log_start_offset, replica.remote
    values: tuple[int | None, ...] = (start_offset if remote is None else remote.local_start_offset, replica.size_bytes)
    if remote is None or not remote.segment_count:
        values += (None, None, 0, 0)
    else:
        values += (start_offset, remote.end_offset, remote.size_bytes, remote.segment_count)
    return dict(zip(_FIELDS, values, strict=True))


def print_remote(rows: Sequence[dict[str, Any]]) -> None:
    """Print the fields of `remote_rows` as a table, with sizes in units."""
    shown = [{"partition": row["partition"], **dict(_cell(name, row[name]) for name in _FIELDS)} for row in rows]
    print_table(list(shown[0]), shown)


def _cell(name: str, value: int | None) -> tuple[str, object]:
    if name.endswith("_bytes"):
        return name.removesuffix("_bytes"), None if value is None else format_size(value)
    return name.replace("segment_count", "segments"), value
