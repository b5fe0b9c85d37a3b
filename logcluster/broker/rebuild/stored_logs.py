"""Finds the newest manifest of each partition in the object store, while all nodes are stopped. It only reads."""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.core.rebuild.remote_logs import StoredLog
from logcluster.core.tiering.manifest import Extent
from logcluster.core.tiering.names import cluster_folder, parse_name, parse_path, partition_folder
from logcluster.model.errors import RemoteDataDamaged
from logcluster.model.ids import TopicIdPartition
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.objects.remote_partition import RemotePartition
from logcluster.objects.store import ObjectStore
from logcluster.record.header import iterate_headers
from logcluster.runtime.window import for_each

PARTITIONS_AT_ONCE_MAX: Final = 16


async def survey_store(store: ObjectStore, cluster_id: str) -> dict[TopicIdPartition, StoredLog]:
    """Describe every partition that has objects.

    Raises:
        RemoteStorageUnavailable: the store cannot be read.
    """
    stored: dict[TopicIdPartition, StoredLog] = {}

    async def survey(names: dict[TopicIdPartition, set[str]], key: TopicIdPartition) -> None:
        stored[key] = await _best_manifest(RemotePartition(store, partition_folder(cluster_id, key)), names[key])

    root = cluster_folder(cluster_id)
    for topic_folder in sorted([name async for name in store.folders(root)]):
        names: dict[TopicIdPartition, set[str]] = {}
        async for path in store.names(f"{root}/{topic_folder}"):
            if (parsed := parse_path(path)) is not None:
                names.setdefault(parsed[0], set()).add(parsed[1])
        await for_each(sorted(names), partial(survey, names), count_max=PARTITIONS_AT_ONCE_MAX)
    return stored


async def _best_manifest(folder: RemotePartition, names: Set[str]) -> StoredLog:
    """Prefer the newest complete manifest: a newer one may be a failed attempt whose objects are partly deleted."""
    manifests = [(facts, name) for name in names if (facts := parse_name(name)) and facts.kind == "manifest"]
    best, problem = None, ""
    for facts, name in sorted(manifests, reverse=True):
        try:
            found = await _examine(folder, name, facts.revision, names)
        except RemoteDataDamaged as error:
            problem = problem or error.message
            continue
        if found is not None and not found.missing_count:
            return found
        best = best or found
    return best or StoredLog(problem=problem)


async def _examine(folder: RemotePartition, name: str, revision: int, names: Set[str]) -> StoredLog | None:
    """None if only the file of an unfinished write exists, which a folder lists under the name of its object."""
    if await folder.store.get_range(folder.path(name), 0, 1) is None:
        return None
    manifest = await folder.listing(name)
    segments: list[Extent] = []
    for extent in manifest:
        listing: tuple[Extent, ...] = (extent,)
        if extent.is_page and extent.name in names:
            with suppress(RemoteDataDamaged):
                listing = await folder.listing(extent.name)
        segments += listing
    remote_log = RemoteLog(
        start_offset=manifest[0].base_offset,
        revision=revision,
        end_offset=manifest[-1].next_offset,
        last_leader_epoch=await _last_leader_epoch(folder, segments[-1]),
        size_bytes=sum(extent.size_bytes for extent in manifest),
        segment_count=sum(extent.segment_count for extent in manifest),
        manifest=name,
        max_timestamp_ms=max(extent.max_timestamp_ms for extent in manifest),
    )
    return StoredLog(remote_log, sum(one.is_page or one.name not in names for one in segments))


async def _last_leader_epoch(folder: RemotePartition, segment: Extent) -> int:
    """The leader epoch of a segment's last batch; -1 if it cannot be read."""
    if segment.is_page:
        return -1
    try:
        block = await folder.block(segment, (await folder.index(segment))[-1])
    except RemoteDataDamaged:
        return -1
    return [header.leader_epoch for _, header in iterate_headers(block.batches)][-1]
