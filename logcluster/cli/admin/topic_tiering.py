"""The part of `topic describe` that shows which records are on disk and which are in the object store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from logcluster.cli.output import note, print_table
from logcluster.model.errors import LogClusterError
from logcluster.model.sizes import format_size
from logcluster.runtime.window import for_each

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import ReplicaFacts
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts

REQUESTS_MAX: Final = 16
_FIELDS: Final = (
    "local_start_offset",
    "local_size_bytes",
    "remote_start_offset",
    "remote_end_offset",
    "remote_size_bytes",
    "remote_segment_count",
)


async def remote_rows(client: Client, topic: TopicFacts) -> list[dict[str, int | None]]:
    """The fields to add to each partition's row, as its leader reports them; empty if the topic is not tiered."""
    led: dict[int, ReplicaFacts] = {}

    async def ask(broker_id: int) -> None:
        try:
            replicas = await client.admin.describe_replicas([topic.name], broker_id=broker_id)
        except LogClusterError as error:
            note(f"broker {broker_id} did not describe its replicas: {error.message}")
        else:
            led.update({one.partition: one for one in replicas if one.is_leader and one.topic_id == topic.topic_id})

    leader_ids = {partition.leader_id for partition in topic.partitions if partition.leader_id is not None}
    await for_each(sorted(leader_ids), ask, count_max=REQUESTS_MAX)
    if all(replica.remote is None for replica in led.values()):
        return []
    return [_row(led.get(partition.partition)) for partition in topic.partitions]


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
