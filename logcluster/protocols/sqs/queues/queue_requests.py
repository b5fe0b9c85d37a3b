"""Creates, finds and changes cloud queues, with the caller's ACLs, quotas and audit events."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final, cast

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.leases.ports import Leases
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.quotas import Quotas
from logcluster.core.catalog import cloud_rules
from logcluster.core.catalog.cloud_entries import Alter, CloudEntry, Create, Delete, StartMove, StoredMove, UpdateMove
from logcluster.core.cloud.moves import handle_of, source_of
from logcluster.model.caller import Caller
from logcluster.model.cloud.queues import TOPIC_PREFIX, CloudAttributes, CloudQueue, MoveTask, Redrive
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRequest,
    LogClusterError,
    PreconditionFailed,
    QueueNotFound,
    UnknownTopicId,
)
from logcluster.model.routing.entries import NamedQueue
from logcluster.protocols.sqs.queues.moves import leased_queue
from logcluster.runtime.clock import Clock

_RATE_MAX: Final = 1_000_000
_LOAD_TIMEOUT_S: Final = 2


class CloudQueueRequests:
    """Implements `CloudDefinitions`; the port documents the methods.

    A permission is checked before the queue is looked up, so a caller cannot tell a hidden queue from an absent one,
    and is never told that a hidden queue is absent.
    """

    def __init__(
        self,
        catalog: Catalog,
        leases: Leases,
        *,
        access: Access,
        quotas: Quotas,
        clock: Clock,
        random_id: Callable[[], bytes],
    ) -> None:
        self._catalog, self._view = catalog, catalog.view
        self._leases, self._random_id = leases, random_id
        self._access, self._quotas, self._clock = access, quotas, clock

    async def find(self, caller: Caller, name: str) -> CloudQueue:
        queue = self._view.cloud_queues.get(name)
        if queue is not None and self._catalog.is_current:
            self._access.check(caller, Operation.DESCRIBE_TOPIC, queue.topic)
            return queue
        return (await self._entry(caller, Operation.DESCRIBE_TOPIC, name)).described()

    async def _entry(self, caller: Caller, operation: Operation, name: str) -> CloudEntry:
        if not cloud_rules.is_valid_name(name):
            self._access.check(caller, Operation.CONNECT)
            raise cloud_rules.not_found(name)
        self._access.check(caller, operation, TOPIC_PREFIX + name)
        await self._catalog.ready()
        if (entry := self._view.cloud_entries.get(name)) is None:
            raise cloud_rules.not_found(name)
        return entry

    def check_timely(self) -> None:
        """Refuse a removal that may have waited out a pause of this broker. A client that still waits retries it."""
        if self._catalog.is_recovering:
            raise CoordinatorNotAvailable("nothing was changed, because the broker has just been out of contact")

    async def queues(self, caller: Caller, prefix: str = "") -> list[CloudQueue]:
        self._access.check(caller, Operation.CONNECT)
        await self._catalog.ready()
        return self._visible(caller, (one for one in self._view.cloud_queues.values() if one.name.startswith(prefix)))

    async def dead_letter_sources(self, caller: Caller, name: str) -> list[CloudQueue]:
        await self.find(caller, name)
        return self._visible(caller, (entry.described() for entry in self._sources(name)))

    def _sources(self, name: str) -> list[CloudEntry]:
        return [entry for entry in self._view.cloud_entries.values() if entry.attributes.redrives_to(name)]

    def _visible(self, caller: Caller, queues: Iterable[CloudQueue]) -> list[CloudQueue]:
        if not self._access.sees_all(caller):
            queues = (queue for queue in queues if self._access.may(caller, Operation.DESCRIBE_TOPIC, queue.topic))
        return sorted(queues, key=lambda queue: queue.name)

    async def create(
        self, caller: Caller, name: str, attributes: Mapping[str, object], tags: Mapping[str, str]
    ) -> tuple[CloudQueue, bool]:
        now_ms = self._clock.now_ms()
        wanted = CloudEntry(
            name=name,
            attributes=cloud_rules.with_attributes(CloudAttributes(), attributes),
            tags=tags,
            created_ms=now_ms,
            modified_ms=now_ms,
        )
        self._access.check(caller, Operation.CONNECT)
        await self._catalog.ready()
        if (known := self._view.cloud_entries.get(name)) is not None:
            # Repeating a creation requires only the describe permission.
            self._access.check(caller, Operation.DESCRIBE_TOPIC, known.topic)
            with suppress(QueueNotFound):
                # An empty change writes nothing. It returns the current entry when every broker has it.
                current = await self._catalog.for_user(caller.principal).change_cloud_queue(known, Alter())
                cloud_rules.check_same_attributes(wanted, attributes, current)
                return current.described(), False
        cloud_rules.check_entry(wanted)
        self._access.check(caller, Operation.CREATE_TOPIC, wanted.topic)
        wanted = replace(wanted, author=self._check_redrive(caller, wanted, wanted.attributes.redrive))
        self._quotas.changing(caller, 1)
        with audited(caller, "create_cloud_queue", name, **_for_audit(attributes), tags=sorted(tags)):
            stored = await self._catalog.for_user(caller.principal).change_cloud_queue(
                wanted, Create(wanted, tuple(attributes))
            )
        with suppress(LogClusterError, TimeoutError):  # `queue ls` knows a queue once it has been loaded
            async with asyncio.timeout(_LOAD_TIMEOUT_S):
                await self._leases.count(leased_queue(stored), 0)
        return stored.described(), stored.created_ms == wanted.created_ms

    def _check_redrive(self, caller: Caller, source: CloudEntry, redrive: Redrive | None) -> str:
        """The broker copies dead letters on behalf of whoever set the policy. Returns that author."""
        if redrive is not None:
            self._access.check(caller, Operation.READ_TOPIC, source.topic)
            self._access.check(caller, Operation.WRITE_TOPIC, TOPIC_PREFIX + redrive.queue)
        return "" if redrive is None else self._access.author_of_definition(caller)

    async def alter(self, caller: Caller, name: str, attributes: Mapping[str, object]) -> None:
        entry = await self._entry(caller, Operation.ALTER_TOPIC_CONFIG, name)
        self.check_timely()  # an outdated retention period would expire messages
        change = Alter(attributes, time_ms=self._clock.now_ms())
        cloud_rules.changed(entry, change)
        author = self._check_redrive(caller, entry, cast("Redrive | None", attributes.get("redrive")))
        change = change._replace(author=author)
        with audited(caller, "alter_cloud_queue", name, **_for_audit(attributes)):
            await self._catalog.for_user(caller.principal).change_cloud_queue(entry, change)

    async def tag(self, caller: Caller, name: str, tags: Mapping[str, str | None]) -> None:
        entry = await self._entry(caller, Operation.ALTER_TOPIC_CONFIG, name)
        # A key that no queue can have is not there to remove.
        change = Alter(
            tags={key: text for key, text in tags.items() if text is not None or cloud_rules.is_tag_key(key)}
        )
        cloud_rules.changed(entry, change)
        with audited(caller, "tag_cloud_queue", name, tags=sorted(change.tags)[: 2 * cloud_rules.TAGS_MAX]):
            await self._catalog.for_user(caller.principal).change_cloud_queue(entry, change)

    async def delete(self, caller: Caller, name: str) -> None:
        entry = await self._entry(caller, Operation.DELETE_TOPIC, name)
        self.check_timely()
        self._quotas.changing(caller, 1)
        with audited(caller, "delete_cloud_queue", name):
            await self._catalog.for_user(caller.principal).change_cloud_queue(entry, Delete())

    # Move tasks. Whoever may receive and delete the messages of the source may start and cancel one.

    async def _movable(self, caller: Caller, name: str) -> CloudEntry:
        entry = await self._entry(caller, Operation.READ_TOPIC, name)
        self._access.check(caller, Operation.READ_GROUP, entry.topic)
        return entry

    async def start_move(self, caller: Caller, source: str, destination: str | None, rate_max: int | None) -> MoveTask:
        entry = await self._movable(caller, source)
        if rate_max is not None and not 1 <= rate_max <= _RATE_MAX:
            raise InvalidRequest(f"the rate must be from 1 to {_RATE_MAX} messages per second", key="rate_max")
        if not (origins := self._sources(source)):
            raise InvalidRequest(f"queue {source!r} is not the dead-letter queue of any queue", key="source")
        if destination is None:
            targets = [one for one in origins if self._access.may(caller, Operation.WRITE_TOPIC, one.topic)]
        else:
            targets = [await self._entry(caller, Operation.WRITE_TOPIC, destination)]
            if destination == source or targets[0].attributes.is_fifo != entry.attributes.is_fifo:
                raise InvalidRequest("the destination must be another queue of the same type", key="destination")
        try:
            counts = await self._leases.count(leased_queue(entry), 0)
        except UnknownTopicId:
            raise cloud_rules.not_found(source) from None
        task = MoveTask(
            handle=handle_of(source, self._random_id()),
            source=source,
            destination=destination,
            rate_max=rate_max,
            status="RUNNING",
            moved_count=0,
            total_count=sum(counts),
            started_ms=self._clock.now_ms(),
        )
        move = StoredMove(task, tuple(target.id for target in targets), self._access.author_of(caller))
        with audited(caller, "start_move_task", source, destination=destination, rate_max=rate_max):
            await self._catalog.for_user(caller.principal).change_cloud_queue(entry, StartMove(move))
        return task

    async def moves(self, caller: Caller, source: str) -> list[MoveTask]:
        return [move.task for move in (await self._entry(caller, Operation.DESCRIBE_TOPIC, source)).moves]

    async def cancel_move(self, caller: Caller, handle: str) -> MoveTask:
        if not (source := source_of(handle)):
            raise QueueNotFound("the task handle is not valid", hint="list the tasks of the dead-letter queue")
        entry = await self._movable(caller, source)
        task = _task_of(entry, handle)
        if task.status != "RUNNING":
            raise PreconditionFailed(f"the task is {task.status.lower()}, not running", hint="")
        with audited(caller, "cancel_move_task", entry.name):
            entry = await self._catalog.change_cloud_queue(entry, UpdateMove(replace(task, status="CANCELLING")))
        return _task_of(entry, handle)

    # For the broker itself: these methods check no ACLs.

    def named(self, queue: CloudQueue) -> NamedQueue | None:
        """Return the entry that the relay publishes to, or None if the queue has been deleted."""
        return self._view.queue_of_topic(queue.topic_id)

    async def enable_priorities(self, queue: CloudQueue) -> None:
        """Return when the queue delivers by priority. Raises `QueueNotFound`."""
        if not isinstance(entry := self.named(queue), CloudEntry):
            raise cloud_rules.not_found(queue.name)
        await self._catalog.change_cloud_queue(entry, Alter({"has_priorities": True}))


def _task_of(entry: CloudEntry, handle: str) -> MoveTask:
    for move in entry.moves:
        if move.task.handle == handle:
            return move.task
    raise QueueNotFound(f"queue {entry.name!r} has no such move task", hint="list its tasks")


def _for_audit(attributes: Mapping[str, object]) -> dict[str, object]:
    return {key: str(value) if isinstance(value, tuple) else value for key, value in attributes.items()}
