"""Checks of state that must outlive its records, which the history checker therefore cannot verify."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from logcluster.client.client import Client
from logcluster.record.batch import BatchHeader, read_header
from logcluster_sim.invariants.history import PartitionHistory
from logcluster_sim.invariants.view import PartitionKey, hosted_partitions
from logcluster_sim.scenarios.stage import Stage
from logcluster_sim.world import World

TABLE: Final = "table"
TABLE_CONFIG: Final = {"cleanup.policy": "compact", "delete.retention.ms": "50", "min.cleanable.dirty.ratio": "0.1"}


class LastBatches:
    """Every replica must recognize a retry of each producer's last batch, even after retention has deleted it."""

    def __init__(self) -> None:
        self._last: dict[tuple[PartitionKey, int], BatchHeader] = {}

    def on_commit(self, history: PartitionHistory, batch: bytes) -> None:
        header = read_header(batch)
        if header.has_producer and header.base_sequence >= 0:
            self._last[history.key, header.producer_id] = header

    def forgotten(self, world: World) -> Iterator[str]:
        """Describe the batches that a replica would append again."""
        for machine in world.nodes.values():
            hosted = {} if machine.node is None else hosted_partitions(machine.node)
            for (key, producer_id), header in self._last.items():
                if key not in hosted:
                    continue
                entry = hosted[key].producers.get(producer_id)
                if entry is None or (
                    entry.producer_epoch <= header.producer_epoch
                    and all(batch.base_offset < header.base_offset for batch in entry.batches)
                ):
                    yield (
                        f"{hosted[key].topic_partition} on {machine.name}: a retry of producer {producer_id}'s batch "
                        f"at {header.base_offset} would not be recognized"
                    )


class Table:
    """A compacted topic, in which each key must have its last acknowledged value or a later one."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._allowed: dict[bytes | None, list[bytes | None]] = {}

    async def create(self, client: Client) -> None:
        await client.admin.create_topic(TABLE, partitions=1, replication_factor=3, config=TABLE_CONFIG)

    async def write(self, client: Client, updates: Iterator[tuple[bytes, bytes | None]]) -> None:
        """Write values and tombstones, one at a time."""
        async with client.producer(linger_ms=0) as producer:
            for key, value in updates:
                self._allowed.setdefault(key, [None]).append(value)
                await producer.send(TABLE, value, key=key)
                self._allowed[key] = [value]
                await self._stage.sleep(10)

    async def verify(self) -> None:
        async def read(client: Client) -> dict[bytes | None, bytes | None]:
            async with client.consumer(TABLE, start="earliest", until="end") as consumer:
                return {record.key: record.value async for record in consumer}

        allowed = dict(self._allowed)  # a write may be acknowledged during the read
        found = await self._stage.ask(read) if allowed else {}
        for key, values in allowed.items():
            self._stage.expect(found.get(key) in values, "script-value-lost", f"{key!r} is {found.get(key)!r:.40}")
