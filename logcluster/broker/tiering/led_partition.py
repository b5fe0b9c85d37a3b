"""Tiered storage for one leadership: what is due, the committed start offset, and deletion from the local disk.

Start offsets and the work on the store have a task each, which exists only while there is something to do. Records can
therefore be deleted while the store is down.

Invariant: the local start offset never passes what the committed remote log covers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from logcluster.broker.cluster_clock import safe_retention_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.tiering import local_log
from logcluster.broker.tiering.writer import RemoteWriter, Services
from logcluster.model.backoff import Backoff
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import LogClusterError, RemoteStorageUnavailable
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import RemoteLog

RETRY_MS_MIN: Final = 250
RETRY_MS_MAX: Final = 5_000
START_COMMIT_PAUSE_MS: Final = 200
"""A queue may delete finished records continuously, and each commit is an entry of the metadata log."""
CONFIRMATION_WAIT_MS: Final = 3_000
"""How long an empty follower waits for the check of its store, before it copies the whole local log instead."""


class LedPartition:
    """A `LeaderTier`. It ends with its leadership."""

    def __init__(self, leadership: Leadership, services: Services) -> None:
        self._leadership = leadership
        self._replica = leadership.replica
        self._services = services
        self._clock = leadership.replica.clock
        self._writer = RemoteWriter(leadership, services)
        self._store_task: asyncio.Task[Any] | None = None
        self._start_task: asyncio.Task[Any] | None = None
        self._is_failing = False
        self._active_base_offset = -1
        self._confirmation_deadlines_ms: dict[tuple[int, int], int] = {}

    def on_high_watermark(self, high_watermark: int) -> None:
        active = self._replica.log.files.segments.active
        if active is not None and self._active_base_offset != active.base_offset <= high_watermark:
            self._active_base_offset = active.base_offset
            self._services.replicas.hosted.tiering_due.notify()

    def end(self, error: LogClusterError) -> None:
        for task in (self._store_task, self._start_task):
            if task is not None:
                task.cancel()
        self._services.status.forget(self._replica.topic_partition)

    def check_room(self) -> None:
        """Full disks would fail the producers, and move the leadership, which cancels the uploads that free space."""
        if self._is_short_of_space() and not self._is_failing and self._writer.is_behind:
            probe("tiering.append.waits_for_uploads")
            raise RemoteStorageUnavailable(
                "records arrive faster than they are uploaded, and a disk is nearly full",
                hint="retry; if this persists, write more slowly, or raise tiering.uploads_max",
            )

    def _is_short_of_space(self) -> bool:
        is_own_short = self._services.replicas.disk_space_level is not DiskSpaceLevel.PLENTY
        return is_own_short or self._leadership.state.has_isr_member_low_on_space()

    def may_skip_uploaded(self, follower_id: int) -> bool:
        return self._relies_on_store and not self._is_failing and self._services.sharing.is_shared_with(follower_id)

    def awaits_confirmation(self, follower_id: int, broker_epoch: int) -> bool:
        if not self._relies_on_store or self._is_failing:
            return False
        now_ms = self._clock.monotonic_ms()
        return now_ms < self._confirmation_deadlines_ms.setdefault(
            (follower_id, broker_epoch), now_ms + CONFIRMATION_WAIT_MS
        )

    @property
    def _relies_on_store(self) -> bool:
        return self._replica.config.remote_storage_enable and self._replica.remote.has_records

    def unshared_replicas(self) -> list[int]:
        """The in-sync replicas that could not read the uploaded records after an election, as far as is known."""
        members = self._leadership.state.in_sync_replicas if self._relies_on_store else ()
        return [member for member in members if not self._services.sharing.is_shared_with(member)]

    def check(self) -> None:
        """Delete what may leave the local disk, and start the work that is due."""
        replica = self._replica
        if self._leadership.is_over or replica.log.failure is not None or self._services.scope.is_closed:
            return
        self._expire_local_records()
        self._delete_local_segments()
        if _is_idle(self._start_task) and self._is_start_pending():
            self._start_task = self._services.scope.spawn(self._commit_start(), name="start")
        if _is_idle(self._store_task) and self._writer.has_work:
            self._store_task = self._services.scope.spawn(self._work(), name="store")

    # -- the local disk ----------------------------------------------------------------------------------------------

    def _expire_local_records(self) -> None:
        """Apply total retention to records that were never uploaded, once nothing older is left in the store."""
        replica, config = self._replica, self._replica.log.config
        if replica.remote.has_records or not replica.is_tiered:
            return
        offset = local_log.expired_offset(
            replica,
            replica.last_stable_offset,
            now_ms=self._clock.now_ms(),
            retention_ms=safe_retention_ms(self._clock, config.retention_ms, replica.config.retention_start_ms),
            retention_bytes=config.retention_bytes,
        )
        if offset > replica.start_offset:
            replica.hide_below(self._services.replicas.release_for_retention(replica, offset))

    def _delete_local_segments(self) -> None:
        replica, replicas = self._replica, self._services.replicas
        offset = max(min(replica.remote.start_offset, replica.last_stable_offset), self._locally_expired_offset())
        if replica.log.advance_log_start(offset):
            probe("tiering.local_start.advanced")
            self._leadership.announce_log_start()
            replicas.note_trimmed(replica.topic_id_partition)

    def _locally_expired_offset(self) -> int:
        replica, config = self._replica, self._replica.config
        # While the store fails, the local copies are the only readable ones. After a restore, they may be the last.
        # ablation tiering-manifest-before-trim: self._relies_on_store
        is_in_store = self._relies_on_store and self._writer.has_read_manifest
        # ablation tiering-shared-store: not is_in_store or self._is_failing
        if not is_in_store or self._is_failing or self.unshared_replicas():
            return 0
        return local_log.expired_offset(
            replica,
            replica.remote.end_offset,
            now_ms=self._clock.now_ms(),
            retention_ms=config.local_retention_ms,
            retention_bytes=0 if self._is_short_of_space() else config.local_retention_bytes,
        )

    # -- the start offset --------------------------------------------------------------------------------------------

    def _is_start_pending(self) -> bool:
        return self._replica.hidden_offset > self._replica.remote.start_offset

    async def _commit_start(self) -> None:
        async def commit() -> None:
            await self._writer.commit(RemoteLog(start_offset=self._replica.hidden_offset))
            self.check()
            await self._clock.sleep_ms(START_COMMIT_PAUSE_MS)

        await self._repeat(commit, self._is_start_pending, on_error=lambda _: None)

    # -- the store ---------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        async def work() -> None:
            async with self._services.turns:
                await self._writer.work()
            self._is_failing = False
            self._services.status.succeeded(self._replica.topic_partition, "write")
            self.check()

        await self._repeat(work, lambda: self._is_failing or self._writer.has_work, on_error=self._failed)

    def _failed(self, error: LogClusterError) -> None:
        probe("tiering.work.failed")
        self._is_failing = True
        self._writer.sweep_soon()
        self._services.status.failed(self._replica.topic_partition, "write", error, self._clock.monotonic_ms())

    async def _repeat(
        self,
        attempt: Callable[[], Awaitable[None]],
        is_due: Callable[[], bool],
        *,
        on_error: Callable[[LogClusterError], None],
    ) -> None:
        backoff = Backoff(RETRY_MS_MIN, RETRY_MS_MAX)
        while self._replica.log.failure is None:
            try:
                if not is_due():
                    return
                await attempt()
            except LogClusterError as error:
                on_error(error)
                await self._clock.sleep_ms(backoff.next_ms())
            else:
                backoff.reset()
                await self._clock.sleep_ms(1)  # a round may have had nothing to wait for


def _is_idle(task: asyncio.Task[Any] | None) -> bool:
    return task is None or task.done()
