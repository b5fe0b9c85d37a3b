"""How a protocol's own replicated state takes part in backups and restores."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.storage.shard_store import ShardStore

Pairs = Sequence[tuple[bytes, bytes]]


class ImportResult(NamedTuple):
    """The outcome for one entity. After an error, `coordinator_id` is the broker to send it to, if that is known."""

    entity: str
    error: LogClusterError | None = None
    coordinator_id: int | None = None


class ProtocolTopic(Protocol):
    """An internal topic that belongs to a protocol, which alone knows its records."""

    runtime: CoordinatorRuntime

    def export(self, shards: ShardStore, shard: TopicIdPartition, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the records for a backup, in key order from `start`. Runs on a disk thread."""
        ...

    async def restore(self, pairs: Pairs, standby_source: str) -> ImportResult:
        """Store exported records, and create the topic if necessary. Cancellation: they may be stored."""
        ...
