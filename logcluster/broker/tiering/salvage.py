"""Finds a partition's segments through a later manifest, when a cluster was restored from a copy of its disks."""

from __future__ import annotations

from collections.abc import Set

from logcluster.core.tiering.forks import replacements, revision_of
from logcluster.core.tiering.manifest import Extent, Listing
from logcluster.model.errors import RemoteDataDamaged
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.objects.remote_partition import RemotePartition


async def surviving_extents(folder: RemotePartition, names: Set[str], remote: RemoteLog) -> Listing | None:
    """What the replaced manifest listed, without the oldest segments if they have been deleted since.

    Pages and segments may alternate in the result. None if no manifest in the store tells.
    """
    own = revision_of(remote.manifest)
    has_segments = any(name.endswith(".segment") and 0 < revision_of(name) <= own for name in names)
    found: list[Listing] = []
    for name in replacements(names, remote):
        try:
            extents = await _written_until(own, folder, name, names, remote.end_offset)
        except RemoteDataDamaged:
            continue
        if extents is not None and (extents[-1].next_offset == remote.end_offset if extents else not has_segments):
            found.append(extents)
    # A failed attempt, or a manifest whose deletion failed, may list objects that are gone.
    return min(found, key=lambda extents: sum(extent.name not in names for extent in extents), default=None)


async def _written_until(
    revision: int, folder: RemotePartition, name: str, names: Set[str], end_offset: int
) -> Listing | None:
    """The extents of a listing that existed at a revision; None if it, or one of its pages, is not in the store."""
    if name not in names or await folder.store.get_range(folder.path(name), 0, 1) is None:  # an unfinished write
        return None
    extents: list[Extent] = []
    for extent in await folder.listing(name):
        if revision_of(extent.name) <= revision:
            extents.append(extent)
        elif extent.is_page and extent.base_offset < end_offset:
            segments = await _written_until(revision, folder, extent.name, names, end_offset)
            if segments is None:
                return None
            extents += segments
    return tuple(extents)
