"""Copies the partitions of one cut into a backup, and notes what was deleted before it was copied."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from logcluster.apps.backup.archive import CompactSet
from logcluster.apps.backup.copying import PartitionCopy
from logcluster.apps.backup.cut import CutTopic
from logcluster.apps.backup.holding import Needed
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.manifest import DATA, StoredPartition, StoredTopic
from logcluster.apps.backup.progress import Meter
from logcluster.apps.backup.tiered import TierStore
from logcluster.apps.backup.writing import FileWriter
from logcluster.client.context import Context
from logcluster.model.errors import BackupDamaged, LogClusterError
from logcluster.runtime.window import for_each

COPIES_MAX: Final = 4
LOOKUPS_MAX: Final = 32


class TopicCopies:
    """Call `build_on`, and then `run` until every topic has been selected.

    Attributes:
        deleted: the topics that were deleted before they were copied.
        shortened: the partitions whose first records were.
    """

    def __init__(
        self,
        context: Context,
        topics: Sequence[CutTopic],
        files: FileWriter,
        tier_store: TierStore,
        warnings: list[str],
        *,
        timeout_ms: int,
    ) -> None:
        self.deleted: set[str] = set()
        self.shortened: list[PartitionLeader] = []
        self._topics: dict[bytes, CutTopic] = {topic.topic_id: topic for topic in topics}
        self._files = files
        self._warnings = warnings
        self._pending: dict[tuple[bytes, int], PartitionCopy] = {}
        self._stored: dict[tuple[bytes, int], StoredPartition] = {}
        for topic in topics:
            for index, offsets in enumerate(topic.partitions):
                leader = PartitionLeader(context, topic.name, topic.topic_id, index, timeout_ms=timeout_ms)
                known = context.cache.leader(topic.name, index, topic_id=topic.topic_id)
                leader_epoch = -1 if known is None else known.leader_epoch
                self._pending[topic.topic_id, index] = PartitionCopy(
                    leader, tier_store, *offsets, leader_epoch=leader_epoch
                )

    @property
    def new_offset_count(self) -> int:
        """How many offsets are still to be read."""
        return sum(copy.end_offset - copy.first_new_offset for copy in self._pending.values())

    def needed(self) -> Needed:
        """What the brokers must keep."""
        return [(*key, copy.start_offset) for key, copy in self._pending.items()]

    def stored(self) -> list[StoredTopic]:
        """The topics that were copied."""
        return [
            StoredTopic(
                topic.name,
                topic.topic_id,
                topic.replication_factor,
                dict(topic.config),
                tuple(self._stored[topic.topic_id, index] for index in range(len(topic.partitions))),
                topic.inherited_keys,
            )
            for topic in self._topics.values()
            if topic.name not in self.deleted
        ]

    async def build_on(self, earlier: Sequence[StoredTopic]) -> None:
        """Reuse the files of earlier copies, where that is safe."""
        if not earlier:
            return
        files, present = self._files, CompactSet()
        async for file in files.archive.store.files(DATA):
            present.add(file)

        async def build_on(item: tuple[StoredTopic, int]) -> None:
            topic, index = item
            if (copy := self._pending.get((topic.topic_id, index))) is None:
                return
            try:
                with copy.leader.unless_deleted():
                    if self._topics[topic.topic_id].is_compacted or "compact" in topic.config.get("cleanup.policy", ""):
                        await copy.compare_with(topic.partitions[index], files.archive, present)
                    else:
                        await copy.build_on(topic.partitions[index], files, present)
            except BackupDamaged as error:
                self._warnings.append(f"{copy.leader} was copied again, because {error.message}")
            if copy.earlier is not None:
                with suppress(LogClusterError):  # a partition without new records needs no leader
                    self._warnings.extend(await copy.known_damage())

        items = ((topic, index) for topic in earlier for index in range(len(topic.partitions)))
        await for_each(items, build_on, count_max=LOOKUPS_MAX)

    async def run(self, selects: Callable[[CutTopic], bool], meter: Meter) -> None:
        """Copy the selected topics, unless they have been copied."""

        async def run(key: tuple[bytes, int]) -> None:
            copy = self._pending[key]
            start_offset = copy.start_offset
            if copy.leader.topic not in self.deleted:
                with copy.leader.unless_deleted():
                    self._stored[key] = await copy.run(self._files, meter)
                    if copy.start_offset > start_offset:
                        self.shortened.append(copy.leader)
            if copy.leader.is_deleted:
                self.deleted.add(copy.leader.topic)
            del self._pending[key]

        await for_each([key for key in self._pending if selects(self._topics[key[0]])], run, count_max=COPIES_MAX)
