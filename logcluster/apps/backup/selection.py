"""Chooses the backup that a restore uses."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.apps.backup.archive import Archive
from logcluster.apps.backup.manifest import BackupFacts, Manifest
from logcluster.model.errors import BackupDamaged, InvalidRequest, NotFound


def topic_names(topics: Iterable[str] | None) -> tuple[str, ...] | None:
    """Normalize a caller's selection of topics; None means the whole cluster."""
    if topics is None:
        return None
    names = (topics,) if isinstance(topics, str) else tuple(sorted(set(topics)))
    if not names:
        raise InvalidRequest("the list of topics is empty", hint="pass None for the whole cluster")
    return names


async def choose_backup(
    archive: Archive, *, backup_id: str | None, topics: tuple[str, ...] | None, until_ms: int | None
) -> Manifest:
    """Return the newest backup that has the topics, or with `until_ms` the oldest one that reaches that time.

    Without `topics`, backups of the whole cluster are preferred. A damaged manifest is not passed over, because that
    would silently restore older data.

    Raises:
        NotFound: no backup has the topics.
        BackupDamaged: the manifest of a backup that may be the right one is damaged.
    """
    chosen: BackupFacts | None = None
    partial: BackupFacts | None = None
    for candidate in reversed(await archive.require(backup_id)):
        try:
            facts = (await archive.manifest(candidate, with_contents=False)).facts
        except BackupDamaged:
            if chosen is None:
                raise
            continue
        if topics is None and facts.selected_topics is not None:
            partial = partial or facts
        elif set(topics or ()) <= set(facts.topics):
            if chosen is not None and until_ms is not None and facts.time_ms < until_ms:
                break
            chosen = facts
            if until_ms is None:
                break
    chosen = chosen or partial
    if chosen is None:
        names = ", ".join(map(repr, topics or ()))
        raise NotFound(
            f"backup {backup_id} lacks one of the topics {names}"
            if backup_id
            else f"no backup in {archive.store.location} contains {names}",
            hint="`logcluster backup ls LOCATION -o json` lists the topics of each backup",
        )
    return await archive.manifest(chosen.backup_id)
