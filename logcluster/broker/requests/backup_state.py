"""Requests that take the cut of a backup or import restored state, with their permission and audit events.

They expose password verifiers and the scheduled records of all topics. They therefore require ALTER on the cluster,
the permission that can also create super users.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from logcluster.broker.backup.attempt import MarkedPartition, Marks, StatePage
from logcluster.broker.backup.clearing import StateClearing
from logcluster.broker.backup.cloud_queues import CloudQueueBackups
from logcluster.broker.backup.cuts import AttemptId, LocalCuts
from logcluster.broker.backup.imports import StateImports
from logcluster.broker.backup.ports import ImportResult, Pairs
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import UNKNOWN, AuditRecord, audited, log_change
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.model.abbreviation import abbreviated
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.limits import DELETED_TOPIC_IDS_REMEMBERED_MAX
from logcluster.runtime.scope import TaskScope

__all__ = ["AttemptId", "BackupStateRequests", "MarkedPartition"]

ENTITIES_PER_REQUEST_MAX: Final = 1_000
TOPIC_IDS_PER_REQUEST_MAX: Final = DELETED_TOPIC_IDS_REMEMBERED_MAX


class BackupStateRequests:
    """Authorizes and runs the requests. Every method raises what `Access.check` and the method behind it raise."""

    def __init__(
        self,
        cuts: LocalCuts,
        imports: StateImports,
        clearing: StateClearing,
        cloud: CloudQueueBackups,
        *,
        access: Access,
    ) -> None:
        self._clearing = clearing
        self._cuts = cuts
        self._imports = imports
        self._cloud = cloud
        self._access = access

    def _authorized(self, caller: Caller) -> LocalCuts:
        self._access.check(caller, Operation.ALTER_CLUSTER)
        return self._cuts

    def keep(
        self,
        caller: Caller,
        cut_id: bytes,
        *,
        checked_topics: Sequence[str] | None,
        compacted: Sequence[tuple[TopicIdPartition, int]],
        is_exporting: bool,
    ) -> list[TopicIdPartition]:
        """Start or renew a lease, and return the partitions that were compacted beyond the cut.

        Args:
            checked_topics: see `LocalCuts.check_leaders`; None skips that check.
            is_exporting: the client has read state since its last renewal.
        """
        cuts = self._authorized(caller)
        cuts.keep(cut_id)
        if is_exporting:
            cuts.note_progress(cut_id)
        if checked_topics is not None:
            cuts.check_leaders(cut_id, frozenset(checked_topics))
        return cuts.overtaken(compacted)

    def hold_records(self, caller: Caller, hold_id: bytes, offsets: Mapping[TopicIdPartition, int] | None) -> None:
        """Keep records from automatic deletion."""
        self._authorized(caller).hold_records(hold_id, offsets)

    async def hold(self, caller: Caller, attempt: AttemptId, hold_ms: int) -> None:
        """Defer the coordinators' requests. Cancellation: they resume after `hold_ms`."""
        await self._authorized(caller).hold(attempt, hold_ms)

    def mark(self, caller: Caller, attempt: AttemptId) -> None:
        """Record the offsets of the partitions that this broker leads."""
        self._authorized(caller).mark(attempt)

    def release(self, caller: Caller, attempt: AttemptId) -> Marks:
        """Resume the coordinators. The caller can read the cluster's state from here on, which is audited."""
        marks = self._authorized(caller).release(attempt)
        log_change(caller, AuditRecord("export_state"))
        return marks

    def read_metadata(self, caller: Caller, attempt: AttemptId, page: int) -> bytes:
        """A page of the metadata."""
        return self._authorized(caller).attempt(attempt).read_metadata(page)

    async def read_state(
        self, caller: Caller, attempt: AttemptId, shard: TopicIdPartition, start_key: bytes, kinds: Sequence[bytes]
    ) -> StatePage:
        """A page of a coordinator's state. Cancellation: atomic."""
        return await self._authorized(caller).attempt(attempt).read_state(shard, start_key, kinds)

    def end(self, caller: Caller, attempt: AttemptId, *, ends_lease: bool) -> None:
        """End an attempt, and optionally the lease."""
        self._authorized(caller).end(attempt, ends_lease=ends_lease)

    async def import_state(
        self, caller: Caller, topic: str, entities: Sequence[Pairs], *, standby_source: str, timeout_ms: int
    ) -> list[ImportResult]:
        """Store restored state; errors are per entity. Cancellation: it may be stored."""
        self._access.check(caller, Operation.ALTER_CLUSTER)
        if len(entities) > ENTITIES_PER_REQUEST_MAX:
            raise InvalidRequest(f"the request has {len(entities)} entities; the limit is {ENTITIES_PER_REQUEST_MAX}")
        await self._imports.ensure(topic)
        async with TaskScope("import") as scope:
            store = partial(self._imports.store, topic, standby_source=standby_source, timeout_ms=timeout_ms)
            tasks = [scope.spawn(store(pairs), name="entity") for pairs in entities]
            results: list[ImportResult] = [await task for task in tasks]
        # A standby mirrors offsets every second. Like offset commits, that is not audited.
        if standby_source and topic == GROUP_TOPIC:
            return results
        if stored := [result.entity for result in results if result.error is None]:
            log_change(caller, AuditRecord("import_state", stored, {"topic": topic}))
        if unknown := [result for result in results if result.error is not None and not result.error.definite]:
            record = AuditRecord("import_state", [result.entity for result in unknown], {"topic": topic})
            log_change(caller, record, UNKNOWN, unknown[0].error)
        return results

    async def clear_state(
        self, caller: Caller, topic: str, partition: int, *, standby_source: str, timeout_ms: int
    ) -> None:
        """Delete a shard's state of a standby's topics. Cancellation: some of it may be deleted."""
        self._access.check(caller, Operation.ALTER_CLUSTER)
        with audited(caller, "clear_state", f"{abbreviated(topic)}-{partition}"):
            await self._clearing.clear(topic, partition, standby_source, timeout_ms=timeout_ms)

    def find_deleted(self, caller: Caller, topic_ids: Sequence[bytes]) -> list[bytes]:
        """Those of the topics whose deletion is committed."""
        cuts = self._authorized(caller)
        if len(topic_ids) > TOPIC_IDS_PER_REQUEST_MAX:
            raise InvalidRequest(f"the request has {len(topic_ids)} topics; the limit is {TOPIC_IDS_PER_REQUEST_MAX}")
        return [topic_id for topic_id in topic_ids if cuts.is_deleted(TopicId(topic_id))]

    async def export_cloud_queues(self, caller: Caller, after_name: str) -> list[CloudEntry]:
        """A page of the cloud queues. Cancellation: atomic."""
        self._access.check(caller, Operation.ALTER_CLUSTER)
        return await self._cloud.page(after_name)

    async def import_cloud_queue(self, caller: Caller, entry: CloudEntry, *, standby_source: str) -> None:
        """Create a cloud queue on its restored topic. Cancellation: it may be created."""
        self._access.check(caller, Operation.ALTER_CLUSTER)
        with audited(caller, "import_cloud_queue", abbreviated(entry.name)):
            await self._cloud.restore(entry, standby_source)
