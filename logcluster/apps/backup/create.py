"""Creates a backup. The manifest is written last, when every other file is durable; without it there is no backup."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable, Sequence, Set
from contextlib import aclosing, suppress
from typing import Final

from logcluster.apps.backup.archive import Archive
from logcluster.apps.backup.cut import Cut, take_cut
from logcluster.apps.backup.holding import Needed, holding_records
from logcluster.apps.backup.leaders import TIMEOUT_MS_DEFAULT
from logcluster.apps.backup.leases import holding_lease
from logcluster.apps.backup.manifest import (
    DATA,
    OF_A_STANDBY,
    BackupFacts,
    ChunkList,
    Manifest,
    StoredTopic,
    encode_manifest,
    manifest_name,
    new_backup_id,
)
from logcluster.apps.backup.progress import Meter, OnProgress
from logcluster.apps.backup.selection import matches, topic_names
from logcluster.apps.backup.state.cloud_queues import save_cloud_queues
from logcluster.apps.backup.state.definitions import HIDDEN, DeadLetterExchanges, save_definitions
from logcluster.apps.backup.stores import Location, open_store
from logcluster.apps.backup.tiered import TierStore
from logcluster.apps.backup.topic_copies import LOOKUPS_MAX, TopicCopies
from logcluster.apps.backup.writing import FileWriter
from logcluster.client.client import Client
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.errors import BackupDamaged, BackupRefused, BackupStoreFailed, InvalidRequest, LogClusterError
from logcluster.model.routing.entries import RESOURCE_PREFIXES
from logcluster.runtime.window import Window, for_each

CUTS_MAX: Final = 4
UPLOADS_MAX: Final = 16
UPLOADS_SIZE_BYTES_MAX: Final = 16 << 20
WARNINGS_MAX: Final = 20


async def create_backup(
    client: Client,
    location: Location,
    *,
    topics: Iterable[str] | None = None,
    exclude: Iterable[str] = (),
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
        exclude: Leave out the topics that match one of these names or shell patterns, with their state.
        full: Copy everything, and use no file of an earlier backup.
        endpoint: The URL of an S3 service other than Amazon's. Defaults to `AWS_ENDPOINT_URL`.
        timeout_ms: How long a partition may be unavailable before the backup fails, in milliseconds.
        on_progress: Called after each step.

    Raises:
        BackupRefused: The location holds backups of another cluster, or the backup would lack records or definitions.
        BackupStoreFailed: The location cannot be read or written.
        UnknownTopicOrPartition: One of `topics` does not exist.
        RequestTimedOut: A partition was unavailable.
    """
    selected = topic_names(topics)
    excluded = (exclude,) if isinstance(exclude, str) else tuple(sorted(set(exclude)))
    if selected is not None and not (selected := tuple(name for name in selected if not matches(name, excluded))):
        raise InvalidRequest("every selected topic is excluded")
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
                    manifest = await _Backup(
                        client,
                        FileWriter(archive, backup_id, uploads),
                        selected=selected,
                        excluded=excluded,
                        timeout_ms=timeout_ms,
                        on_progress=on_progress,
                    ).run(earlier_ids)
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
    """Writes every file of one backup except its manifest.

    If records of the cut are deleted before they are copied, what became of them lies beyond the cut. The backup then
    takes another cut, and builds on what it has copied.
    """

    def __init__(
        self,
        client: Client,
        files: FileWriter,
        *,
        selected: tuple[str, ...] | None,
        excluded: tuple[str, ...],
        timeout_ms: int,
        on_progress: OnProgress | None,
    ) -> None:
        self._client = client
        self._context = client._open()
        self._files = files
        self._selected = selected
        self._excluded = excluded
        self._timeout_ms = timeout_ms
        self._on_progress = on_progress
        self._sections: dict[str, ChunkList] = {}
        self._warnings: list[str] = []
        self._definition_counts: dict[str, int] = {}
        self._tier_store = TierStore(client, self._warnings.append)
        self._copies: TopicCopies | None = None
        """Those of the current cut; None while it is being taken."""

    async def run(self, earlier_ids: Sequence[str]) -> Manifest:
        copied: list[StoredTopic] = []
        async with aclosing(self._tier_store), holding_records(self._context, self._needed):
            for _ in range(CUTS_MAX):
                cut, copies = await self._copy_cut(earlier_ids, copied)
                if lost := sorted(copies.deleted & set(self._selected or ())):
                    raise BackupRefused(f"topic {lost[0]!r} was deleted while it was being copied")
                copied = copies.stored()
                # ablation backup-takes-new-cut: True
                if not (copies.deleted or copies.shortened):
                    break
                self._copies = None
                await self._files.drain()
        if copies.shortened:
            leader = copies.shortened[0]
            raise BackupRefused(
                f"records of {leader} were deleted before they were copied, although the backup took {CUTS_MAX} cuts",
                hint="a broker that has a full disk deletes them in spite of a backup, and so does "
                f"`delete_records`; to back up the rest, add `--exclude {leader.topic}`",
            )
        # Where queues come and go all the time, no cut outlasts them.
        self._warnings += [
            f"topic {name!r} is not in the backup, because it was deleted meanwhile" for name in sorted(copies.deleted)
        ]
        return self._manifest(cut, tuple(copied))

    def _needed(self) -> Needed | None:
        return None if self._copies is None else self._copies.needed()

    async def _copy_cut(self, earlier_ids: Sequence[str], copied: list[StoredTopic]) -> tuple[Cut, TopicCopies]:
        self._sections = {}
        selects = (lambda name: not matches(name, self._excluded)) if self._excluded else None
        exchanges = DeadLetterExchanges(self._client.admin.routing)
        has_queues = self._selected is None or any(name.startswith(RESOURCE_PREFIXES) for name in self._selected)
        async with take_cut(
            self._client,
            self._write_section,
            topics=self._selected,
            selects=selects,
            timeout_ms=self._timeout_ms,
            before_marks=exchanges.read if has_queues else None,
        ) as cut:
            await self._save_definitions(cut, exchanges)
            self._context.metadata.add_topics(*(topic.name for topic in cut.topics))
            with suppress(LogClusterError):  # leader epochs that are not known only cost a request each
                await self._context.metadata.refresh()
            copies = self._copies = TopicCopies(
                self._context, cut.topics, self._files, self._tier_store, self._warnings, timeout_ms=self._timeout_ms
            )
            wanted = {topic.topic_id for topic in cut.topics} - {topic.topic_id for topic in copied}
            await copies.build_on([*copied, *await self._earlier_topics(wanted, earlier_ids)])
            meter = Meter("copy", copies.new_offset_count, self._on_progress)
            # Named queues are the likeliest to be deleted. Brokers postpone compaction until the cut is confirmed.
            await copies.run(lambda topic: topic.name.startswith(NAMED_QUEUE_PREFIXES), meter)
            await copies.run(lambda topic: topic.is_compacted, meter)
            await cut.confirm()
        await copies.run(lambda _topic: True, meter)
        return cut, copies

    async def _write_section(self, name: str, parts: AsyncIterable[bytes]) -> None:
        self._sections[name] = await self._files.write_section(parts)

    async def _save_definitions(self, cut: Cut, exchanges: DeadLetterExchanges) -> None:
        topic_ids, is_whole_cluster = {topic.name: topic.topic_id for topic in cut.topics}, self._selected is None
        self._definition_counts = await save_definitions(
            self._client.admin.routing,
            self._write_section,
            topic_ids,
            self._warnings,
            is_whole_cluster=is_whole_cluster,
            letter_exchanges=exchanges,
        )
        if HIDDEN in self._warnings and is_whole_cluster and not self._excluded:
            raise BackupRefused(
                "ACLs hide AMQP definitions from this user, so the backup would lack them",
                hint="run the backup as a super user, or select topics with --topic or --exclude",
            )
        self._definition_counts |= await save_cloud_queues(self._context, self._write_section, topic_ids)

    async def _earlier_topics(self, wanted: Set[bytes], earlier_ids: Sequence[str]) -> list[StoredTopic]:
        """The newest copy of each topic. A topic that was created again has another ID, and so has none."""
        found: list[StoredTopic] = []
        for backup_id in reversed(earlier_ids):
            try:
                manifest = await self._files.archive.manifest(backup_id)
            except BackupDamaged as error:
                self._warnings.append(f"an earlier backup is damaged and was not used: {error.message}")
                break  # older ones may be pruned at any moment
            found += [topic for topic in manifest.topics if topic.topic_id in wanted]
            wanted = wanted - {topic.topic_id for topic in manifest.topics}
            if not wanted or manifest.facts.selected_topics is None:
                break
        return found

    def _manifest(self, cut: Cut, topics: tuple[StoredTopic, ...]) -> Manifest:
        found = [f"topic {name!r} is not in the backup, because it is being restored" for name in cut.left_out]
        if any(topic.standby_source for topic in cut.topics):
            self._warnings.insert(  # first, because a restore depends on it
                0,
                f"{OF_A_STANDBY}, whose queue progress and schedules are not current until it is "
                "promoted, and whose transactions may be incomplete; back up the primary cluster instead",
            )
        found = [*dict.fromkeys([*self._warnings, *found])]
        warnings = found[:WARNINGS_MAX]
        if len(found) > WARNINGS_MAX:
            warnings.append(f"and {len(found) - WARNINGS_MAX} more warnings")
        lists = [partition.data for topic in topics for partition in topic.partitions]
        facts = BackupFacts(
            backup_id=self._files.backup_id,
            cluster_id=cut.cluster_id,
            time_ms=cut.time_ms,
            selected_topics=self._selected,
            topics=tuple(topic.name for topic in topics),
            partition_count=len(lists),
            size_bytes=sum(data.size_bytes for data in (*self._sections.values(), *lists)),
            written_bytes=self._files.written_bytes,
            counts={**cut.counts, **self._definition_counts},
            warnings=tuple(warnings),
            left_out_topics=cut.left_out,
            excluded_patterns=self._excluded,
        )
        return Manifest(facts, self._sections, topics)
