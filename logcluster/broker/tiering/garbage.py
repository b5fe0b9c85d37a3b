"""Finds the objects in a partition's folder that no present or future revision lists."""

from __future__ import annotations

from typing import Final

from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.core.tiering.names import can_be_listed_later, parse_name
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import RemoteLog

DELETED_AT_ONCE_MAX: Final = 1_000


async def sweep(folder: LeaderFolder, remote: RemoteLog, *, leader_epoch: int) -> tuple[int, bool]:
    """Delete the garbage of failed uploads, deposed leaders and interrupted deletions. Other files are left alone.

    This is safe for any committed state of a leadership, even an outdated one.

    Returns:
        The number of deleted objects, and whether the next revision would turn more objects into garbage.
    """
    # Hashes take a third of the memory of names. A collision only keeps garbage.
    listed = {hash(remote.manifest)}
    if remote.manifest:
        for extent in await folder.manifest(remote):
            listed.add(hash(extent.name))
            if extent.is_page:
                listed.update(hash(segment.name) for segment in await folder.page(extent))
    garbage: list[str] = []
    count, has_undecided = 0, False
    async for path in folder.store.names(folder.folder):
        name = path.removeprefix(folder.folder + "/")
        facts = parse_name(name)
        if facts is None or hash(name) in listed:
            continue
        if can_be_listed_later(facts, revision=remote.revision, leader_epoch=leader_epoch):
            has_undecided |= facts.revision == remote.revision + 1
            continue
        probe("tiering.garbage.swept")
        garbage.append(path)
        count += 1
        if len(garbage) == DELETED_AT_ONCE_MAX:
            await folder.store.delete(garbage)
            garbage = []
    if garbage:
        await folder.store.delete(garbage)
    return count, has_undecided
