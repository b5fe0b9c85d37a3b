"""Finds the objects in a partition's folder that no present or future revision lists."""

from __future__ import annotations

from typing import Final

from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.core.tiering.forks import is_kept, reserved_revisions
from logcluster.core.tiering.names import can_be_listed_later, parse_name
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import RemoteLog

DELETED_AT_ONCE_MAX: Final = 1_000


async def sweep(folder: LeaderFolder, remote: RemoteLog, *, leader_epoch: int) -> tuple[int, bool]:
    """Delete the garbage of failed uploads, deposed leaders and interrupted deletions.

    Other files, and the objects of another history, are left alone. This is safe for any committed state of a
    leadership, even an outdated one.

    Returns:
        The number of deleted objects, and whether the next revision would turn more objects into garbage.
    """
    listed = {remote.manifest}
    if remote.manifest:
        for extent in await folder.manifest(remote):
            listed.add(extent.name)
            if extent.is_page:
                listed.update(segment.name for segment in await folder.page(extent))
    names = await folder.names()
    reserved = reserved_revisions(names)
    garbage: list[str] = []
    has_undecided = False
    for name in sorted(names - listed):
        facts = parse_name(name)
        # ablation tiering-other-history-kept: facts is None
        if facts is None or is_kept(name, reserved):
            continue
        # ablation tiering-sweep-spares-uploads: False
        if can_be_listed_later(facts, revision=remote.revision, leader_epoch=leader_epoch):
            has_undecided |= facts.revision == remote.revision + 1
            continue
        probe("tiering.garbage.swept")
        # ablation tiering-sweep: skip
        garbage.append(folder.path(name))
    for first in range(0, len(garbage), DELETED_AT_ONCE_MAX):
        await folder.store.delete(garbage[first : first + DELETED_AT_ONCE_MAX])
    return len(garbage), has_undecided
