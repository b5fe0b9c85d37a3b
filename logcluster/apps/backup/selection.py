"""Chooses the backup that a restore uses."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from fnmatch import fnmatchcase

from logcluster.apps.backup.archive import Archive
from logcluster.apps.backup.manifest import BackupFacts, Manifest, StoredTopic
from logcluster.model.errors import BackupDamaged, BackupRefused, InvalidRequest, NotFound


def topic_names(topics: Iterable[str] | None) -> tuple[str, ...] | None:
    """Normalize a caller's selection of topics; None means the whole cluster."""
    if topics is None:
        return None
    names = (topics,) if isinstance(topics, str) else tuple(sorted(set(topics)))
    if not names:
        raise InvalidRequest("the list of topics is empty", hint="pass None for the whole cluster")
    return names


def matches(topic: str, patterns: Iterable[str]) -> bool:
    """Whether a name matches one of the shell patterns."""
    return any(fnmatchcase(topic, pattern) for pattern in patterns)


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


async def backup_before(
    archive: Archive, chosen: Manifest, topics: Collection[str] | None, time_ms: int
) -> Manifest | None:
    """Return the newest readable backup up to a time that covers these topics, or the whole cluster."""
    for backup_id in reversed(await archive.backup_ids()):
        if backup_id < chosen.facts.backup_id:
            with suppress(BackupDamaged, BackupRefused):
                facts = (await archive.manifest(backup_id, with_contents=False)).facts
                is_covering = facts.selected_topics is None or (topics is not None and set(topics) <= set(facts.topics))
                if is_covering and facts.time_ms <= time_ms:
                    return await archive.manifest(backup_id)
    return None


async def older_backups_with_records(archive: Archive, chosen: Manifest, topics: tuple[str, ...]) -> dict[str, str]:
    """For each of `topics` that is empty in the chosen backup, the newest older backup in which it is not."""
    empty = {topic.name for topic in chosen.topics if topic.name in topics and not has_records(topic)}
    found: dict[str, str] = {}
    for backup_id in reversed(await archive.backup_ids() if empty else []):
        if backup_id < chosen.facts.backup_id and len(found) < len(empty):
            with suppress(BackupDamaged, BackupRefused):
                for topic in (await archive.manifest(backup_id)).topics:
                    if topic.name in empty and has_records(topic):
                        found.setdefault(topic.name, backup_id)
    return found


def has_records(topic: StoredTopic) -> bool:
    """Whether any partition of a stored topic is not empty."""
    return any(partition.end_offset > partition.start_offset for partition in topic.partitions)
