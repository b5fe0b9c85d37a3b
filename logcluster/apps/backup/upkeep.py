"""Lists, verifies and prunes the backups of a location. None of this needs a cluster."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass
from functools import partial
from typing import Final

from logcluster.apps.backup.archive import Archive, CompactSet, chunk_lists
from logcluster.apps.backup.leases import expired_leases
from logcluster.apps.backup.manifest import (
    BACKUP_ID,
    DATA,
    BackupFacts,
    FileReference,
    Manifest,
    manifest_name,
)
from logcluster.apps.backup.progress import Meter, OnProgress
from logcluster.apps.backup.stores import Location, open_store
from logcluster.model.errors import BackupDamaged, BackupRefused, InvalidRequest
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.window import Window, for_each

READS_MAX: Final = 16
READS_SIZE_BYTES_MAX: Final = 12 << 20
PROBLEMS_MAX: Final = 20
_DATA_FILE: Final = re.compile(rf"{DATA}/({BACKUP_ID.pattern})/[0-9]+(\.part)?")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupStatus:
    """A backup, and what was found to be wrong with it."""

    backup_id: str
    """The ID of the backup."""
    facts: BackupFacts | None
    """The description, or `None` if the manifest cannot be read."""
    problems: tuple[str, ...] = ()
    """The files that are missing or damaged, of which at most 20 are named, and what else the backup lacks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PruneResult:
    """What pruning deleted, or would delete."""

    deleted: tuple[str, ...]
    """The IDs of the deleted backups."""
    kept: tuple[str, ...]
    """The IDs of the remaining backups."""
    freed_bytes: int
    """The size of the deleted files, including those of interrupted backups."""


async def list_backups(location: Location, *, endpoint: str | None = None) -> list[BackupStatus]:
    """Return the complete backups of a location, oldest first. Only their manifests are checked.

    Args:
        location: A folder, or `s3://BUCKET/PREFIX`.
        endpoint: The URL of an S3 service other than Amazon's. Defaults to `AWS_ENDPOINT_URL`.
    """
    async with open_store(location, endpoint=endpoint) as store:
        archive = Archive(store)
        return await _statuses(archive, await archive.backup_ids())


async def _statuses(archive: Archive, ids: list[str]) -> list[BackupStatus]:
    found: dict[str, BackupStatus] = {}

    async def read(backup_id: str) -> None:
        try:
            facts = (await archive.manifest(backup_id, with_contents=False)).facts
            found[backup_id] = BackupStatus(backup_id=backup_id, facts=facts)
        except (BackupDamaged, BackupRefused) as error:
            found[backup_id] = BackupStatus(backup_id=backup_id, facts=None, problems=(error.message,))

    await for_each(ids, read, count_max=4)
    return [found[backup_id] for backup_id in ids]


async def verify_backups(
    location: Location,
    *,
    backup_id: str | None = None,
    endpoint: str | None = None,
    on_progress: OnProgress | None = None,
) -> list[BackupStatus]:
    """Read every file of every backup once, and check its checksum. A backup without `problems` is intact.

    Args:
        location: A folder, or `s3://BUCKET/PREFIX`.
        backup_id: Verify only this backup.
        endpoint: The URL of an S3 service other than Amazon's. Defaults to `AWS_ENDPOINT_URL`.
        on_progress: Called after each step.

    Raises:
        NotFound: There is no such backup.
    """
    async with open_store(location, endpoint=endpoint) as store:
        archive = Archive(store)
        statuses = await _statuses(archive, await archive.require(backup_id))
        readable = [status.facts for status in statuses if status.facts is not None]
        total = sum(facts.written_bytes if index else facts.size_bytes for index, facts in enumerate(readable))
        verifier = Verifier(archive, Meter("verify", total, on_progress))
        for position, status in enumerate(statuses):
            if status.facts is not None:
                try:
                    problems = await verifier.problems_of(await archive.manifest(status.backup_id))
                except BackupDamaged as error:
                    problems = (error.message,)
                problems += status.facts.losses
                statuses[position] = BackupStatus(backup_id=status.backup_id, facts=status.facts, problems=problems)
    return statuses


class Verifier:
    """Checks the files of backups, and reads an intact chunk only once."""

    def __init__(self, archive: Archive, meter: Meter) -> None:
        self._archive = archive
        self._meter = meter
        self._intact = CompactSet()

    async def problems_of(self, manifest: Manifest) -> tuple[str, ...]:
        problems: list[str] = []

        async def check(chunk: FileReference) -> None:
            try:
                await self._archive.read(chunk)
                self._intact.add(chunk)
            except BackupDamaged as error:
                problems.append(error.message)
            self._meter.add(chunk.size_bytes, chunk.size_bytes)

        async with Window(count_max=READS_MAX, size_bytes_max=READS_SIZE_BYTES_MAX) as reads:
            for data, start_offset in chunk_lists(manifest):
                try:
                    async for chunk in self._archive.chunks(data, start_offset):
                        if len(problems) < PROBLEMS_MAX and chunk not in self._intact:
                            await reads.submit(partial(check, chunk), chunk.size_bytes)
                except BackupDamaged as error:
                    problems.append(error.message)
        return tuple(sorted(problems)[:PROBLEMS_MAX])


async def prune_backups(
    location: Location,
    *,
    keep: int,
    dry_run: bool = False,
    verify: bool = True,
    endpoint: str | None = None,
    clock: Clock | None = None,
    on_progress: OnProgress | None = None,
) -> PruneResult:
    """Delete old backups, and the files that no remaining backup uses.

    Args:
        location: A folder, or `s3://BUCKET/PREFIX`.
        keep: How many of the newest backups remain. Backups of the whole cluster, and those of each selection of
            topics, are counted separately. A partial backup, or one with exclusions, never replaces a complete one.
        dry_run: Delete nothing.
        verify: Before deleting a backup, check the checksums of the newest backup of each selection.
        endpoint: The URL of an S3 service other than Amazon's. Defaults to `AWS_ENDPOINT_URL`.
        clock: Tells running backups from killed ones. Defaults to the system's clock.
        on_progress: Called after each step of the verification.

    Raises:
        BackupRefused: A backup is running.
        BackupDamaged: A backup that would remain lacks files, or fails the verification. Nothing was deleted.
        NotFound: The location has no backup.
    """
    if keep < 1:
        raise InvalidRequest(f"the number of backups to keep must be at least 1, not {keep}")
    async with open_store(location, endpoint=endpoint) as store:
        archive = Archive(store)
        # A backup that starts after the leases were read has an ID that is not in `writers`. It builds on the newest of
        # `ids`, or on one that was completed since, and all of those remain.
        ids = await archive.require()
        present, writers = CompactSet(), set()
        async for file in store.files(DATA):
            if match := _DATA_FILE.fullmatch(file[0]):
                present.add(file)
                writers.add(match[1])
        leases = await expired_leases(store, (clock or SystemClock()).now_ms())
        doomed, newest = _plan(await _statuses(archive, ids), keep)
        kept = [backup_id for backup_id in await archive.backup_ids() if backup_id not in doomed]
        used = await _used_files(archive, kept, present, checked=set(ids))
        if verify and doomed:
            await _require_intact(archive, newest, on_progress)
        if not dry_run:
            await for_each([*map(manifest_name, doomed), *leases], store.delete, count_max=READS_MAX)
            await store.sync()  # or a power loss could bring back a manifest without its files
        freed_bytes = 0
        async with Window(count_max=READS_MAX) as deletions:
            async for name, size_bytes in store.files(DATA):
                match = _DATA_FILE.fullmatch(name)
                if match and match[1] in writers and name not in used:
                    freed_bytes += size_bytes
                    if not dry_run:
                        await deletions.submit(partial(store.delete, name))
    return PruneResult(deleted=tuple(doomed), kept=tuple(kept), freed_bytes=freed_bytes)


def _plan(statuses: list[BackupStatus], keep: int) -> tuple[list[str], list[BackupFacts]]:
    """The backups to delete, oldest first, and the newest remaining one of each selection.

    Backups that lack something, on purpose or not, are counted apart, and also go once `keep` newer ones are complete.
    An unreadable one goes once `keep` newer ones cover the whole cluster.
    """
    counts: Counter[tuple[tuple[str, ...] | None, tuple[str, ...]]] = Counter()
    doomed, newest = [], []
    for status in reversed(statuses):
        facts = status.facts
        selection, left_out = (None, ()) if facts is None else (facts.selected_topics, _lacking(facts))
        if max(counts[selection, left_out], counts[selection, ()]) >= keep:
            doomed.append(status.backup_id)
        elif facts is not None:
            counts[selection, left_out] += 1
            if counts[selection, left_out] == 1:
                newest.append(facts)
    return doomed[::-1], newest


def _lacking(facts: BackupFacts) -> tuple[str, ...]:
    losses = ("(losses)",) if facts.losses else ()
    return (*facts.left_out_topics, *(f"--exclude {pattern}" for pattern in facts.excluded_patterns), *losses)


async def _require_intact(archive: Archive, backups: list[BackupFacts], on_progress: OnProgress | None) -> None:
    verifier = Verifier(archive, Meter("verify", sum(facts.size_bytes for facts in backups), on_progress))
    for facts in backups:
        if problems := await verifier.problems_of(await archive.manifest(facts.backup_id)):
            raise _not_pruned(facts.backup_id, problems[0])


def _not_pruned(backup_id: str, problem: str) -> BackupDamaged:
    return BackupDamaged(
        f"nothing was pruned, because backup {backup_id} would remain and is damaged: {problem}",
        hint=f"run `logcluster backup create LOCATION --full`, delete the file {manifest_name(backup_id)}, and prune "
        "again",
    )


async def _used_files(archive: Archive, ids: list[str], present: CompactSet, *, checked: set[str]) -> CompactSet:
    """The names of the files of these backups. Those of the `checked` ones must be `present`."""
    used = CompactSet()
    for backup_id in ids:
        try:
            for data, start_offset in chunk_lists(await archive.manifest(backup_id)):
                for index in data.indexes:
                    used.add(index.name)
                async for chunk in archive.chunks(data, start_offset):
                    if backup_id in checked and (chunk.name, chunk.size_bytes) not in present:
                        raise BackupDamaged(f"{chunk.name} is missing or truncated")
                    if chunk.name not in used:
                        used.add(chunk.name)
        except BackupDamaged as error:
            raise _not_pruned(backup_id, error.message) from error
    return used
