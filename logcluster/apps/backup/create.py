"""Creates a backup. The manifest is written last, when every other file is durable; without it there is no backup."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import Final

from logcluster.apps.backup.archive import Archive, CompactSet
from logcluster.apps.backup.copying import PartitionCopy
from logcluster.apps.backup.cut import Cut, CutTopic, take_cut
from logcluster.apps.backup.leaders import TIMEOUT_MS_DEFAULT, PartitionLeader
from logcluster.apps.backup.leases import holding_lease
from logcluster.apps.backup.manifest import (
    DATA,
    BackupFacts,
    ChunkList,
    Manifest,
    StoredPartition,
    StoredTopic,
    encode_manifest,
    manifest_name,
    new_backup_id,
)
from logcluster.apps.backup.progress import Meter, OnProgress
from logcluster.apps.backup.selection import topic_names
from logcluster.apps.backup.state.cloud_queues import save_cloud_queues
from logcluster.apps.backup.state.definitions import save_definitions
from logcluster.apps.backup.stores import Location, open_store
from logcluster.apps.backup.tiered import TierStore
from logcluster.apps.backup.writing import FileWriter
from logcluster.client.client import Client
from logcluster.model.errors import BackupDamaged, BackupRefused, BackupStoreFailed, LogClusterError
from logcluster.runtime.window import Window, for_each

COPIES_MAX: Final = 4
LOOKUPS_MAX: Final = 32
UPLOADS_MAX: Final = 16
UPLOADS_SIZE_BYTES_MAX: Final = 16 << 20
WARNINGS_MAX: Final = 20


async def create_backup(
    client: Client,
    location: Location,
    *,
    topics: Iterable[str] | None = None,
    full: bool = False,
    endpoint: str | None = None,
    timeout_ms: int = TIMEOUT_MS_DEFAULT,
    on_progress: OnProgress | None = None,
) -> BackupFacts:
    """Back up a running cluster. Only the records that the location lacks are copied.

    Tiered records are read straight from the cluster's object store, if this process can reach it.

    Args:
        client: An open client of the cluster.
        location: A folder, or `s3://BUCKET/PREFIX`.
        topics: Back up only these topics, with their dead letters, committed offsets and queue progress.
        full: Copy everything, and use no file of an earlier backup.
        endpoint: The URL of an S3 service other than Amazon's. Defaults to `AWS_ENDPOINT_URL`.
        timeout_ms: How long a partition may be unavailable before the backup fails, in milliseconds.
        on_progress: Called after each step.

    Raises:
        BackupRefused: The location holds backups of another cluster, or a topic was deleted or truncated meanwhile.
        BackupStoreFailed: The location cannot be read or written.
        UnknownTopicOrPartition: One of `topics` does not exist.
        RequestTimedOut: A partition was unavailable.
    """
    selected = topic_names(topics)
    context = client._open()
    async with open_store(location, endpoint=endpoint) as store:
        await for_each(selected or (), client.admin.describe_topic, count_max=LOOKUPS_MAX)
        archive = Archive(store)
        ids = await archive.backup_ids()
        await _check_cluster(archive, ids, client.cluster_id)
        backup_id = new_backup_id(
            context.clock.now_ms(), context.generator.getrandbits(32), after=max(ids, default=None)
        )
        async with holding_lease(store, backup_id, context.clock) as lease:
            # Listed again: only the backups that exist now are safe from pruning.
            earlier_ids = [] if full else await archive.backup_ids()
            try:
                async with Window(count_max=UPLOADS_MAX, size_bytes_max=UPLOADS_SIZE_BYTES_MAX) as uploads:
                    backup = _Backup(client, FileWriter(archive, backup_id, uploads), timeout_ms, on_progress)
                    manifest = await backup.run(selected, earlier_ids)
                await store.sync()
                lease.check()
            except LogClusterError:
                await _discard(archive, backup_id)
                raise
            await store.put(manifest_name(backup_id), encode_manifest(manifest))
            await store.sync()
    return manifest.facts


async def _check_cluster(archive: Archive, ids: Sequence[str], cluster_id: str | None) -> None:
    for backup_id in reversed(ids):
        with suppress(BackupDamaged):
            owner = (await archive.manifest(backup_id, with_contents=False)).facts.cluster_id
            if owner != cluster_id:
                raise BackupRefused(
                    f"{archive.store.location} holds backups of cluster {owner!r}, but this is cluster {cluster_id!r}",
                    hint="check the broker addresses, or use another location; each cluster needs its own",
                )
            return


async def _discard(archive: Archive, backup_id: str) -> None:
    """Free the space of a failed backup. Pruning deletes whatever remains."""
    store = archive.store
    with suppress(BackupStoreFailed):
        names = [name async for name, _ in store.files(f"{DATA}/{backup_id}")]
        await for_each(names, store.delete, count_max=UPLOADS_MAX)


class _Backup:
    """Writes every file of one backup except its manifest."""

    def __init__(self, client: Client, files: FileWriter, timeout_ms: int, on_progress: OnProgress | None) -> None:
        self._client = client
        self._context = client._open()
        self._files = files
        self._timeout_ms = timeout_ms
        self._on_progress = on_progress
        self._sections: dict[str, ChunkList] = {}
        self._stored: dict[tuple[str, int], StoredPartition] = {}
        self._warnings: list[str] = []
        self._definition_counts: dict[str, int] = {}
        self._tier_store = TierStore(client, self._warnings.append)

    async def run(self, selected: tuple[str, ...] | None, earlier_ids: Sequence[str]) -> Manifest:
        async with aclosing(self._tier_store):
            return await self._run(selected, earlier_ids)

    async def _run(self, selected: tuple[str, ...] | None, earlier_ids: Sequence[str]) -> Manifest:
        async with take_cut(self._client, self._write_section, topics=selected, timeout_ms=self._timeout_ms) as cut:
            topic_ids = {topic.name: topic.topic_id for topic in cut.topics}
            routing = self._client.admin.routing
            self._definition_counts = await save_definitions(
                routing, self._write_section, topic_ids, self._warnings, is_whole_cluster=selected is None
            )
            self._definition_counts |= await save_cloud_queues(self._context, self._write_section, topic_ids)
            self._context.metadata.add_topics(*(topic.name for topic in cut.topics))
            with suppress(LogClusterError):  # leader epochs that are not known only cost a request each
                await self._context.metadata.refresh()
            copies = {topic.name: self._copies(topic) for topic in cut.topics}
            await self._build_on(await self._earlier_topics(cut, earlier_ids), copies)
            total = sum(copy.end_offset - copy.first_new_offset for some in copies.values() for copy in some)
            meter = Meter("copy", total, self._on_progress)
            # Brokers postpone compaction until the cut is confirmed.
            await self._copy([copy for topic in cut.topics if topic.is_compacted for copy in copies[topic.name]], meter)
            await cut.confirm()
        self._warnings += [
            f"topic {name!r} is not in the backup, because it is being restored" for name in cut.left_out
        ]
        if any(topic.standby_source for topic in cut.topics):
            self._warnings.append(
                "the backup has topics of a standby, whose queue progress and schedules are not current until it is "
                "promoted, and whose transactions may be incomplete; back up the primary cluster instead"
            )
        await self._copy([copy for topic in cut.topics if not topic.is_compacted for copy in copies[topic.name]], meter)
        return self._manifest(cut, selected)

    async def _write_section(self, name: str, parts: AsyncIterable[bytes]) -> None:
        self._sections[name] = await self._files.write_section(parts)

    def _copies(self, topic: CutTopic) -> list[PartitionCopy]:
        copies = []
        for index, partition in enumerate(topic.partitions):
            leader = PartitionLeader(self._context, topic.name, topic.topic_id, index, timeout_ms=self._timeout_ms)
            known = self._context.cache.leader(topic.name, index, topic_id=topic.topic_id)
            leader_epoch = -1 if known is None else known.leader_epoch
            offsets = partition.start_offset, partition.end_offset
            copies.append(PartitionCopy(leader, self._tier_store, *offsets, leader_epoch=leader_epoch))
        return copies

    async def _earlier_topics(self, cut: Cut, earlier_ids: Sequence[str]) -> list[StoredTopic]:
        """The newest copy of each topic. A topic that was created again has another ID, and so has none."""
        wanted = {topic.topic_id for topic in cut.topics}
        found: list[StoredTopic] = []
        for backup_id in reversed(earlier_ids):
            try:
                manifest = await self._files.archive.manifest(backup_id)
            except BackupDamaged as error:
                self._warnings.append(f"an earlier backup is damaged and was not used: {error.message}")
                break  # older ones may be pruned at any moment
            found += [topic for topic in manifest.topics if topic.topic_id in wanted]
            wanted -= {topic.topic_id for topic in manifest.topics}
            if not wanted or manifest.facts.selected_topics is None:
                break
        return found

    async def _build_on(self, earlier: list[StoredTopic], copies: dict[str, list[PartitionCopy]]) -> None:
        if not earlier:
            return
        archive, present = self._files.archive, CompactSet()
        async for file in archive.store.files(DATA):
            present.add(file)

        async def build_on(pair: tuple[PartitionCopy, StoredPartition]) -> None:
            try:
                await pair[0].build_on(pair[1], archive, present)
            except BackupDamaged as error:
                self._warnings.append(f"{pair[0].leader} was copied again, because {error.message}")
            if pair[0].earlier is not None:
                with suppress(LogClusterError):  # a partition without new records needs no leader
                    self._warnings.extend(await pair[0].known_damage())

        pairs = (pair for topic in earlier for pair in zip(copies[topic.name], topic.partitions, strict=False))
        await for_each(pairs, build_on, count_max=LOOKUPS_MAX)

    async def _copy(self, copies: list[PartitionCopy], meter: Meter) -> None:
        async def run(copy: PartitionCopy) -> None:
            start_offset, leader = copy.start_offset, copy.leader
            self._stored[leader.topic, leader.partition] = await copy.run(self._files, meter)
            if copy.start_offset > start_offset:
                self._warnings.append(
                    f"{leader} starts at offset {copy.start_offset}: earlier records were deleted during the backup"
                )

        await for_each(copies, run, count_max=COPIES_MAX)

    def _manifest(self, cut: Cut, selected: tuple[str, ...] | None) -> Manifest:
        topics = tuple(
            StoredTopic(
                topic.name,
                topic.topic_id,
                topic.replication_factor,
                dict(topic.config),
                tuple(self._stored[topic.name, index] for index in range(len(topic.partitions))),
            )
            for topic in cut.topics
        )
        lists = [*self._sections.values(), *(partition.data for partition in self._stored.values())]
        warnings = self._warnings[:WARNINGS_MAX]
        if len(self._warnings) > WARNINGS_MAX:
            warnings.append(f"and {len(self._warnings) - WARNINGS_MAX} more warnings")
        facts = BackupFacts(
            backup_id=self._files.backup_id,
            cluster_id=cut.cluster_id,
            time_ms=cut.time_ms,
            selected_topics=selected,
            topics=tuple(topic.name for topic in topics),
            partition_count=len(self._stored),
            size_bytes=sum(data.size_bytes for data in lists),
            written_bytes=self._files.written_bytes,
            counts={**cut.counts, **self._definition_counts},
            warnings=tuple(warnings),
            left_out_topics=cut.left_out,
        )
        return Manifest(facts, self._sections, topics)
