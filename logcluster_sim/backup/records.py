"""The records of plain topics that a restored cluster owes."""

from __future__ import annotations

from logcluster_sim.workload.actor import CLIENT_OPTIONS
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.world import World


class TopicRecords:
    """Implements `Messages`. The source has the originals, except in topics that delete records or promise less."""

    name = "records"

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world, self._ledger = world, ledger
        self._ends: dict[tuple[str, int], int] = {}

    def begin(self) -> None:
        self._ends = {(key.topic.name, key.partition): key.acked_next_offset for key in self._ledger.usable_keys()}

    def end(self) -> None:
        """Nothing finishes a record."""

    async def check(self, restored: World) -> tuple[int, list[str]]:
        topics = [
            topic.name
            for topic in self._ledger.promised_topics()
            if not topic.options.is_trimmed
            and "compact" not in topic.options.config.get("cleanup.policy", "")
            and any(end for (name, _), end in self._ends.items() if name == topic.name)
        ]
        owed, found = [await self._read(world, topics) for world in (self._world, restored)]
        return len(owed), [f"offset {key[2]} of {key[0]}-{key[1]}" for key in owed if found.get(key) != owed[key]]

    async def _read(self, world: World, topics: list[str]) -> dict[tuple[str, int, int], tuple[object, object]]:
        if not topics:
            return {}
        async with (
            world.connect(world.driver, options=CLIENT_OPTIONS) as client,
            client.consumer(*topics, start="earliest", until="end", isolation="read_uncommitted") as records,
        ):
            return {
                (record.topic, record.partition, record.offset): (record.key, record.value)
                async for record in records
                if record.offset < self._ends.get((record.topic, record.partition), 0)
            }
