"""Runs the message move tasks of the cloud queues that this broker leads.

A task leases a batch from its source, appends each message once to its destination, deletes the batch, and stores its
progress in the catalog. All its receives have one attempt ID, so the next leader gets the batch that was under way,
and the destination recognizes the messages that it already has.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.leases.ports import LeasedQueue, LeasedRecord, Leases
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.catalog.cloud_entries import CloudEntry, StoredMove, UpdateMove
from logcluster.core.cloud.moves import Letter, Shipment, batch_count, duration_ms, plan
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.cloud.queues import MoveStatus, MoveTask
from logcluster.model.errors import (
    InvalidRecord,
    LogClusterError,
    MessageTooLarge,
    QueueFull,
    QueueNotFound,
    StorageQuotaExceeded,
    UnknownTopicId,
)
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope

log = get_logger("queues")

LEASE_MS: Final = 120_000
"""Longer than a failover, and shorter than the five minutes for which attempts and message IDs are remembered."""
IDLE_WAIT_MS: Final = 1_000
RETRY_PAUSE_MS: Final = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveEnvironment:
    """What the tasks use of their node."""

    broker_id: int
    catalog: Catalog
    leases: Leases
    metadata: MetadataLoader
    storage: StorageQuotas
    access: Access
    clock: Clock
    scope: TaskScope


def leased_queue(entry: CloudEntry) -> LeasedQueue:
    assert entry.topic_id is not None
    return LeasedQueue(entry.topic, entry.topic, entry.topic_id)


class MoveTasks:
    """Starts and stops the runners. It must be subscribed to the metadata."""

    def __init__(self, environment: MoveEnvironment) -> None:
        self._environment = environment
        self._active: dict[str, None] = {}
        """The names of the queues that may have an active task, on any broker."""
        self._runners: dict[str, tuple[str, asyncio.Task[None]]] = {}
        """The handle and the runner, by the name of the source."""
        environment.catalog.watch_cloud_queues(self._on_entry)

    def _on_entry(self, entry: CloudEntry) -> None:
        if entry.active_move is not None or entry.name in self._active:
            self._active[entry.name] = None
            self._reconcile(entry.name)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Follow the leaders of the sources."""
        for name in list(self._active):
            self._reconcile(name)

    def _reconcile(self, name: str) -> None:
        environment = self._environment
        entry = environment.catalog.view.cloud_entries.get(name)
        move = None if entry is None else entry.active_move
        if move is None:
            del self._active[name]
        handle = move.task.handle if entry is not None and move is not None and self._leads(entry) else None
        if name in self._runners and self._runners[name][0] != handle:
            self._runners.pop(name)[1].cancel()
        if handle is not None and name not in self._runners and not environment.scope.is_closed:
            assert entry is not None
            runner = _Runner(environment, entry, handle)
            self._runners[name] = handle, environment.scope.spawn(runner.run(), name="move-task")

    def _leads(self, entry: CloudEntry) -> bool:
        partition = self._environment.metadata.image.partition(leased_queue(entry).topic_id, 0)
        return partition is not None and partition.leader_id == self._environment.broker_id


class _Runner:
    """Runs one task until it ends. Cancellation: the next runner continues."""

    def __init__(self, environment: MoveEnvironment, source: CloudEntry, handle: str) -> None:
        self._environment = environment
        self._catalog, self._leases, self._clock = environment.catalog, environment.leases, environment.clock
        self._source, self._queue = source, leased_queue(source)
        self._handle = handle
        self._moved_count = 0
        self._may_hold_batch = True
        """This runner or its predecessor may have leased messages that it has not finished."""

    async def run(self) -> None:
        is_delayed = False
        while True:
            try:
                await self._catalog.ready()
                entry = self._catalog.view.queue_of_topic(self._queue.topic_id)
                move = entry.active_move if isinstance(entry, CloudEntry) else None
                if move is None or move.task.handle != self._handle:
                    return
                await self._step(move)
                is_delayed = False
            except LogClusterError as error:
                if not is_delayed and not isinstance(error, QueueNotFound | UnknownTopicId):
                    log.warning("move_task_delayed", queue=self._source.name, error=error.message)
                is_delayed = True
                await self._clock.sleep_ms(RETRY_PAUSE_MS)

    async def _step(self, move: StoredMove) -> None:
        task, began_ms = move.task, self._clock.monotonic_ms()
        self._moved_count = max(self._moved_count, task.moved_count)
        if task.status == "CANCELLING":
            # A part of a batch that was begun may be stored already. Without one, this moves one more message.
            if self._may_hold_batch:
                await self._move(move, await self._receive(1, wait_ms=0))
            await self._report(task, "CANCELLED")
            return
        has_more = self._moved_count < task.total_count
        records = await self._receive(batch_count(task, self._moved_count), wait_ms=IDLE_WAIT_MS) if has_more else []
        if obstacle := await self._move(move, records):
            await self._report(task, "FAILED", obstacle)
        elif self._moved_count >= task.total_count or not (records or any(await self._leases.count(self._queue, 0))):
            await self._report(task, "COMPLETED")
        else:
            if self._moved_count > task.moved_count:
                await self._report(task, "RUNNING")
            # A receive returns at once while the broker shuts down.
            step_ms = duration_ms(task, len(records)) if records else IDLE_WAIT_MS
            await self._clock.sleep_ms(max(0, began_ms + step_ms - self._clock.monotonic_ms()))

    async def _receive(self, count_max: int, *, wait_ms: int) -> list[LeasedRecord]:
        self._may_hold_batch = True
        attempt_id = f"move {self._handle}"  # the attempt IDs of SQS clients have no spaces
        try:
            return await self._leases.receive(
                self._queue, count_max=count_max, lease_ms=LEASE_MS, wait_ms=wait_ms, attempt_id=attempt_id
            )
        except QueueFull:
            return []

    async def _move(self, move: StoredMove, records: Sequence[LeasedRecord]) -> str:
        """Move leased records. Return why some had to be left in the source, if any had."""
        letters = (Letter(record.offset, record.key, record.value, record.headers) for record in records)
        shipments, obstacle = plan(move, self._queue.topic_id, letters, self._catalog.view.cloud_entries)
        stored_count = 0
        for shipment in shipments:
            if refusal := self._denial(move.author, shipment) or await self._append(shipment):
                obstacle = refusal
                break
            stored_count += len(shipment.messages)
        if stored_count:
            failpoint("cloud.move.appended")
            await self._leases.delete(self._queue, [one.receipt for one in records[:stored_count]], late="always")
            self._moved_count += stored_count
        if left := records[stored_count:]:
            await self._leases.release(self._queue, [record.receipt for record in left])
        self._may_hold_batch = False
        return obstacle

    def _denial(self, author: str, shipment: Shipment) -> str:
        for operation, name in (
            (Operation.READ_TOPIC, self._source.topic),
            (Operation.READ_GROUP, self._source.topic),
            (Operation.WRITE_TOPIC, shipment.destination.topic),
        ):
            if (error := self._environment.access.author_denial(author, operation, name, "move task")) is not None:
                return f"Access was denied: {error.message}."
        return ""

    async def _append(self, shipment: Shipment) -> str:
        """Return why the destination refuses the messages for good, if it does."""
        name, destination = shipment.destination.name, leased_queue(shipment.destination)
        topic, topic_id = destination.topic, destination.topic_id
        try:
            self._environment.storage.check(topic)
            await self._leases.append_once(topic, topic_id, 0, shipment.messages)
        except UnknownTopicId:
            if topic_id in self._environment.metadata.image.topics:
                raise
            return f"The destination {name} has been deleted."
        except (StorageQuotaExceeded, MessageTooLarge, InvalidRecord) as error:
            return f"The destination {name} refused a message: {error.message}."
        return ""

    async def _report(self, task: MoveTask, status: MoveStatus, failure_reason: str = "") -> None:
        task = replace(task, status=status, moved_count=self._moved_count, failure_reason=failure_reason)
        if status != "RUNNING":  # first, because the runner is cancelled when the view shows the end
            log.info("move_task_ended", queue=task.source, status=status, moved=task.moved_count, reason=failure_reason)
        await self._catalog.change_cloud_queue(self._source, UpdateMove(task))
