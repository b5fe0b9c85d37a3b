"""Changes the objects of one partition while this broker leads it: uploads, pruning and sweeps, one at a time.

Invariants: objects are written before the revision that lists them is proposed. An object is deleted only after a
committed revision has dropped it, or by the rules of `core.tiering.names` and `core.tiering.forks`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from logcluster.broker.cluster_clock import safe_retention_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.replication.sizes import bytes_from
from logcluster.broker.tiering import local_log
from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.broker.tiering.garbage import sweep
from logcluster.broker.tiering.location import LocationCheck
from logcluster.broker.tiering.ports import RemoteLogCommitter, StoreSharing
from logcluster.broker.tiering.salvage import surviving_extents
from logcluster.broker.tiering.status import TieringStatus
from logcluster.broker.tiering.upload import OBJECT_SIZE_BYTES, Revision
from logcluster.core.tiering.forks import marker_name, replacements, reserved_revisions, revisions_to_reserve
from logcluster.core.tiering.manifest import Extent, Listing, count_below, expired_offset
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope

log = get_logger("tiering")

SEGMENTS_PER_REVISION_MAX: Final = 16
HALVINGS_MAX: Final = 6
"""Of the size of an upload. Smaller ones complete between the failures of a slow and unreliable link."""
SWEEP_DELAY_MS: Final = 10_000
"""After an election or a failure. The requests of the earlier attempt have usually ended by then."""
SWEEP_INTERVAL_MS: Final = 6 * 60 * 60 * 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Services:
    """What the tiered partitions of a broker share.

    Attributes:
        folder_of: raises `RemoteStorageUnavailable` if this broker has no store.
        turns: limits how many partitions work on the store at once.
    """

    replicas: ReplicaManager
    folder_of: Callable[[Replica], LeaderFolder]
    committer: RemoteLogCommitter
    sharing: StoreSharing
    location: LocationCheck
    entropy: Entropy
    status: TieringStatus
    turns: asyncio.Semaphore
    scope: TaskScope


class RemoteWriter:
    """The work of one leadership on the store. Its methods raise `LogClusterError`, and can then be repeated."""

    def __init__(self, leadership: Leadership, services: Services) -> None:
        self._leadership = leadership
        self._replica = leadership.replica
        self._services = services
        self._clock = leadership.replica.clock
        self._is_claimed = False
        self._claim_revision = 0
        self._replaced_manifest: str | None = None
        """The committed manifest, if the claim found newer ones in its place."""
        self._halvings = 0
        self._manifest = ""
        self._oldest: Extent | None = None
        """The first segment of that manifest, so that retention is checked without the store."""
        self._next_active_upload_ms = 0
        self._next_sweep_ms = self._clock.monotonic_ms() + SWEEP_DELAY_MS

    @property
    def has_work(self) -> bool:
        return self._must_prune() or self._is_sweep_due or self._next_upload() is not None

    @property
    def has_read_manifest(self) -> bool:
        """Whether this leadership has seen a committed manifest in the store."""
        return bool(self._manifest)

    @property
    def is_behind(self) -> bool:
        """Whether more than one segment could be uploaded now. One is normal, just after it was closed."""
        upload = self._next_upload()
        return upload is not None and self._next_upload(upload.offsets.stop) is not None

    async def work(self) -> None:
        """Do one round of what is due. Cancellation: objects may be left for a sweep."""
        replica = self._replica
        if replica.remote == NO_REMOTE_LOG and self._next_upload() is None:
            return
        if not self._is_claimed:
            await self._claim()
        if self._replaced_manifest == replica.remote.manifest:
            # ablation tiering-manifest-salvaged: skip
            await self._salvage()
        if self._must_prune() and await self._prune():
            return  # more may have expired, including local segments, which then need no upload
        if self._next_upload() is not None:
            await self._upload()
        if self._is_sweep_due:
            await self._sweep()

    def sweep_soon(self) -> None:
        self._next_sweep_ms = min(self._next_sweep_ms, self._clock.monotonic_ms() + SWEEP_DELAY_MS)

    async def commit(self, proposed: RemoteLog) -> bool:
        """Commit a state, and return whether its manifest was accepted. An earlier attempt may have won instead."""
        replica, leadership = self._replica, self._leadership
        failpoint("tiering.before_commit")
        committed = await self._services.committer.commit(replica.topic_id_partition, leadership.leader_epoch, proposed)
        failpoint("tiering.after_commit")
        replica.set_remote(committed)
        leadership.on_remote_log()
        return (committed.revision, committed.manifest) == (proposed.revision, proposed.manifest)

    # -- other histories ---------------------------------------------------------------------------------------------

    async def _claim(self) -> None:
        """Commit a revision before this leadership writes or deletes anything; see `core.tiering.forks`.

        From then on every leader sweeps the folder, even if no upload ever succeeds.
        """
        replica, folder = self._replica, self._services.folder_of(self._replica)
        names = await folder.names()
        if revisions_to_reserve(names, replica.remote):
            await self.commit(NO_REMOTE_LOG)  # refused if they are the revisions of a successor
        if reserved := revisions_to_reserve(names, replica.remote):
            marker = marker_name(reserved)
            await folder.put(marker, b"A restored cluster keeps the objects of these revisions.\n")
            log.warning("tiering_objects_kept", partition=str(replica.topic_partition), marker=folder.path(marker))
            names.add(marker)
        # Never below an earlier attempt, which could otherwise still be committed, and undo later revisions.
        ends = [revisions.stop for revisions in reserved_revisions(names)]
        # ablation tiering-revision-before-objects: max(replica.remote.revision, self._claim_revision, *ends)
        self._claim_revision = max(replica.remote.revision + 1, self._claim_revision, *ends)
        self._replaced_manifest = replica.remote.manifest if replacements(names, replica.remote) else None
        await self.commit(replace(replica.remote, revision=self._claim_revision))
        self._is_claimed = True

    async def _salvage(self) -> None:
        """List the segments of a replaced manifest again. Those that only the disk still has are uploaded again."""
        replica = self._replica
        base, folder, revision = replica.remote, self._services.folder_of(replica), self._revision()
        surviving = await surviving_extents(folder, await folder.names(), base) if base.has_records else None
        if surviving is None:
            self._replaced_manifest = None
            return
        offset = max(replica.hidden_offset, replica.log.log_start_offset)
        end_offset = surviving[0].base_offset if surviving else base.end_offset
        uploaded: list[Extent] = []
        while offset < end_offset:
            segment = await revision.put_segment(range(offset, end_offset), age_timestamp_ms=self._clock.now_ms())
            uploaded.append(segment)
            offset = segment.next_offset
        manifest = await revision.put_leading_pages((*uploaded, *surviving))
        start_offset = manifest[0].base_offset if manifest else end_offset
        if await self.commit(await revision.finish(manifest, start_offset=start_offset)):
            log.warning(
                "tiering_manifest_recovered",
                partition=str(replica.topic_partition),
                start_offset=replica.start_offset,
                missing_offsets=max(0, start_offset - base.start_offset),
            )

    # -- uploads -----------------------------------------------------------------------------------------------------

    def _next_upload(self, offset: int | None = None) -> local_log.Upload | None:
        replica = self._replica
        if not replica.config.remote_storage_enable or replica.config.remote_log_copy_disable:
            return None
        return local_log.next_upload(
            replica,
            local_log.upload_offset(replica) if offset is None else offset,
            now_ms=self._clock.now_ms(),
            may_take_active=self._clock.monotonic_ms() >= self._next_active_upload_ms,
        )

    async def _upload(self) -> None:
        replica, status = self._replica, self._services.status
        base, revision = replica.remote, self._revision()
        manifest = await self._load_manifest() if base.has_records else ()
        if not manifest:
            await self._check_location()
        segments: list[Extent] = []
        size_bytes, size_bytes_max = 0, max(OBJECT_SIZE_BYTES >> self._halvings, 1)
        while len(segments) < SEGMENTS_PER_REVISION_MAX and size_bytes < size_bytes_max:
            upload = self._next_upload(segments[-1].next_offset if segments else None)
            if upload is None:
                break
            try:
                segment = await revision.put_segment(
                    upload.offsets, age_timestamp_ms=upload.age_timestamp_ms, halvings=self._halvings
                )
            except RemoteStorageUnavailable:
                self._halvings = min(self._halvings + 2, HALVINGS_MAX)
                raise
            segments.append(segment)
            size_bytes += segment.size_bytes
        if not segments:
            return
        # ablation tiering-commit-before-trim: first replica.log.advance_log_start(segments[-1].next_offset)
        failpoint("tiering.after_upload")
        # The upload may have skipped hidden records, whose deletion must then be committed with it.
        start_offset = replica.hidden_offset if manifest else segments[0].base_offset
        await self._replace_manifest(base, revision, (*manifest, *segments), start_offset=start_offset, dropped=[])
        self._halvings = max(self._halvings - 1, 0)
        status.uploaded_bytes += size_bytes
        status.uploaded_segment_count += len(segments)
        active = replica.log.files.segments.active
        if active is not None and active.base_offset < segments[-1].next_offset:
            probe("tiering.upload.active_segment")
            # Otherwise, a short local retention would turn every few records into an object.
            interval_ms = self._services.replicas.settings.maintenance.retention_check_interval_ms
            self._next_active_upload_ms = self._clock.monotonic_ms() + interval_ms

    # -- retention ---------------------------------------------------------------------------------------------------

    def _must_prune(self) -> bool:
        remote, oldest = self._replica.remote, self._oldest
        if not remote.manifest:
            return False
        if oldest is None or self._manifest != remote.manifest:
            return True
        return oldest.next_offset <= self._first_kept_offset((oldest,), remote.size_bytes)

    def _first_kept_offset(self, segments: Listing, size_bytes: int) -> int:
        """Apply retention to the oldest segments. `size_bytes` is that of all segments from the first of them on."""
        replica = self._replica
        remote, config = replica.remote, replica.log.config
        deleted = count_below(segments, remote.start_offset)
        size_bytes -= sum(segment.size_bytes for segment in segments[:deleted])
        offset = expired_offset(
            segments[deleted:],
            size_bytes=size_bytes + bytes_from(replica.log, remote.end_offset, whole_segments_only=True),
            now_ms=self._clock.now_ms(),
            retention_ms=safe_retention_ms(self._clock, config.retention_ms, replica.config.retention_start_ms),
            retention_bytes=config.retention_bytes,
        )
        if offset > remote.start_offset:
            offset = self._services.replicas.release_for_retention(replica, min(offset, replica.last_stable_offset))
        return max(offset, remote.start_offset)

    async def _prune(self) -> bool:
        """Drop expired and deleted segments, up to one page of expired ones at a time. Return whether any were."""
        replica = self._replica
        base, folder, revision = replica.remote, self._services.folder_of(replica), self._revision()
        # What is wholly deleted is not read, so deleting records also gets rid of a damaged manifest or page.
        whole = await self._load_manifest() if base.has_records else ()
        manifest = whole[count_below(whole, base.start_offset) :]
        dropped = [extent.name for extent in whole[: len(whole) - len(manifest)]]
        start_offset, oldest = base.start_offset, None
        if manifest:
            first = manifest[0]
            head = await folder.page(first, stops_uploads=True) if first.is_page else manifest
            start_offset = self._first_kept_offset(head, sum(extent.size_bytes for extent in manifest))
            count = count_below(head, start_offset)
            dropped += [segment.name for segment in head[:count]]
            oldest = head[count] if count < len(head) else None
            if not first.is_page:
                manifest = head[count:]
            elif count:
                dropped.append(first.name)
                manifest = manifest[1:] if oldest is None else (await revision.put_page(head[count:]), *manifest[1:])
        self._oldest = None
        if dropped or not manifest:
            probe("tiering.segments.pruned")
            await self._replace_manifest(base, revision, manifest, start_offset=start_offset, dropped=dropped)
            if not whole or any(extent.is_page for extent in whole[: count_below(whole, base.start_offset)]):
                self._next_sweep_ms = 0  # the names of their segments are not known
        self._oldest = oldest
        return bool(dropped) or not manifest

    # -- manifests ---------------------------------------------------------------------------------------------------

    def _revision(self) -> Revision:
        services = self._services
        folder = services.folder_of(self._replica)
        return Revision(folder, self._leadership, disk=services.replicas.disk, entropy=services.entropy)

    async def _load_manifest(self) -> Listing:
        """Always read the store, so that a location that has lost its objects receives no more."""
        remote = self._replica.remote
        manifest = await self._services.folder_of(self._replica).manifest(remote)
        if self._manifest != remote.manifest:
            self._manifest, self._oldest = remote.manifest, None
        return manifest

    async def _check_location(self) -> None:
        await self._services.location.check(self._services.folder_of(self._replica).store)

    async def _replace_manifest(
        self, base: RemoteLog, revision: Revision, manifest: Listing, *, start_offset: int, dropped: list[str]
    ) -> None:
        """Commit the revision after `base`, and delete the objects that it no longer lists."""
        folder, status = self._services.folder_of(self._replica), self._services.status
        proposed = await revision.finish(manifest, start_offset=start_offset)
        if base.has_records:  # the location may have been replaced during the uploads
            await folder.manifest(base)
        elif manifest:
            await self._check_location()
        # ablation tiering-commit-before-prune: first await folder.store.delete([folder.path(name) for name in dropped])
        if not await self.commit(proposed):
            probe("tiering.commit.overtaken")
            self.sweep_soon()
            return
        self._manifest = proposed.manifest
        if not base.has_records:
            self._oldest = None
        if proposed.manifest:
            self._services.sharing.check(folder.path(proposed.manifest))
        if garbage := [folder.path(name) for name in (base.manifest, *dropped) if name]:
            await folder.store.delete(garbage)
            status.deleted_object_count += len(garbage)

    # -- garbage -----------------------------------------------------------------------------------------------------

    @property
    def _is_sweep_due(self) -> bool:
        return self._replica.remote.revision > 0 and self._clock.monotonic_ms() >= self._next_sweep_ms

    async def _sweep(self) -> None:
        remote, folder = self._replica.remote, self._services.folder_of(self._replica)
        count, has_undecided = await sweep(folder, remote, leader_epoch=self._leadership.leader_epoch)
        self._services.status.deleted_object_count += count
        if has_undecided:
            # A failed attempt of this leader might still be committed. A new revision rules that out.
            probe("tiering.garbage.revision_forced")
            await self.commit(replace(remote, revision=remote.revision + 1))
            return
        self._next_sweep_ms = self._clock.monotonic_ms() + SWEEP_INTERVAL_MS
