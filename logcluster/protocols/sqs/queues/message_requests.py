"""Implements `CloudMessages` with the relay and leases."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from logcluster.broker.leases.ports import LeasedQueue, LeasedRecord, Leases
from logcluster.broker.relay.ports import Publishing
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.cloud.records import (
    Origin,
    delivered_attributes,
    details_of,
    is_text,
    message_id_of,
    record_of,
    substitute_body,
    text_of,
)
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.cloud.messages import NewMessage, ReceivedMessage, SentMessage
from logcluster.model.cloud.queues import PRIORITY_DEFAULT, CloudQueue
from logcluster.model.errors import LogClusterError, QueueNotFound, UnknownTopicId
from logcluster.model.ids import uuid_of
from logcluster.model.queues import LateDelete, LeaseCounts, LeaseOutcome
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Message
from logcluster.runtime.clock import Clock


class QueueEntries(Protocol):
    """What sending needs from the definitions, without ACL checks."""

    def named(self, queue: CloudQueue) -> NamedQueue | None: ...

    async def enable_priorities(self, queue: CloudQueue) -> None: ...

    def check_timely(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class CloudMessageRequests:
    """The port documents the methods."""

    entries: QueueEntries
    relay: Publishing
    leases: Leases
    access: Access
    quotas: Quotas
    storage: StorageQuotas
    clock: Clock
    random_bits: Callable[[int], int]

    async def send(
        self, caller: Caller, queue: CloudQueue, messages: Sequence[NewMessage]
    ) -> list[SentMessage | LogClusterError]:
        self.access.check(caller, Operation.WRITE_TOPIC, queue.topic)
        self.quotas.producing(caller)
        if self.storage.has_exhausted_prefixes:
            self.storage.check(queue.topic)
        attributes = queue.attributes
        if not attributes.has_priorities and any(one.priority not in (None, PRIORITY_DEFAULT) for one in messages):
            await self.entries.enable_priorities(queue)
        sender, wall_ms = "" if caller.principal == ANONYMOUS else caller.principal, self.clock.now_ms()
        # A duplicate must have the ID of its original, so FIFO messages derive theirs from their position.
        ids = [None if attributes.is_fifo else uuid_of(self.random_bits(128)) for _ in messages]
        records = [
            record_of(message, attributes, message_id=message_id, sender=sender, wall_ms=wall_ms)
            for message, message_id in zip(messages, ids, strict=True)
        ]
        throttle_ms = self.quotas.produced(caller, sum(map(_size_of, records))) if self.quotas.is_on else 0
        sent = await (
            self._send_once(caller, queue, records)
            if attributes.is_fifo
            else self._publish(caller, queue, records, ids)
        )
        if throttle_ms:
            await self.quotas.hold(throttle_ms, None)
        return sent

    async def _publish(
        self, caller: Caller, queue: CloudQueue, records: Sequence[Message], ids: Sequence[str | None]
    ) -> list[SentMessage | LogClusterError]:
        entry = self.entries.named(queue)
        if entry is None:
            raise _deleted(queue)
        confirmations = [self.relay.publish(entry, record, caller.principal) for record in records]
        for confirmation in confirmations:
            if not confirmation.done():
                await asyncio.shield(confirmation)
        return [
            confirmation.result() or SentMessage(message_id or "")
            for confirmation, message_id in zip(confirmations, ids, strict=True)
        ]

    async def _send_once(
        self, caller: Caller, queue: CloudQueue, records: Sequence[Message]
    ) -> list[SentMessage | LogClusterError]:
        stored = await _unless_deleted(
            queue, self.leases.append_once(queue.topic, queue.topic_id, 0, records, caller.principal)
        )
        return [
            SentMessage(uuid_of(Origin(queue.topic, offset, timestamp_ms).digest()), offset)
            for offset, timestamp_ms, _ in stored
        ]

    async def receive(
        self,
        caller: Caller,
        queue: CloudQueue,
        *,
        count_max: int,
        visibility_timeout_s: int,
        wait_s: int,
        attempt_id: str = "",
    ) -> list[ReceivedMessage]:
        leased_queue = self._readable(caller, queue)
        wait_ms = 1000 * wait_s
        if self.quotas.is_on:
            await self.quotas.fetching(caller, 1, wait_ms)
            self.quotas.browsing(caller)
        call = self.leases.receive(
            leased_queue,
            count_max=count_max,
            lease_ms=1000 * visibility_timeout_s,
            wait_ms=wait_ms,
            attempt_id=attempt_id,
            is_unordered=not queue.attributes.is_fifo,
        )
        records = await _unless_deleted(queue, call)
        if records and wait_s:
            try:
                self._readable(caller, queue)
            except LogClusterError:  # the permission was revoked during the wait
                await self.leases.release(leased_queue, [record.receipt for record in records])
                raise
        return self._delivered(caller, queue, records)

    async def peek(self, caller: Caller, queue: CloudQueue, *, count_max: int) -> list[ReceivedMessage]:
        leased_queue = self._readable(caller, queue)
        self.quotas.browsing(caller)
        records = await _unless_deleted(queue, self.leases.peek(leased_queue, 0, count_max=count_max))
        return self._delivered(caller, queue, records)

    def _delivered(self, caller: Caller, queue: CloudQueue, records: Sequence[LeasedRecord]) -> list[ReceivedMessage]:
        if self.quotas.is_on:
            self.quotas.fetched(caller, sum(map(_size_of, records)))
        return [_received(queue.topic, record) for record in records]

    async def delete(
        self, caller: Caller, queue: CloudQueue, receipt_handles: Sequence[str], *, late: LateDelete
    ) -> list[LeaseOutcome]:
        call = self.leases.delete(self._readable(caller, queue), receipt_handles, late=late)
        return await _unless_deleted(queue, call)

    async def change_visibility(
        self, caller: Caller, queue: CloudQueue, changes: Sequence[tuple[str, int]]
    ) -> list[LeaseOutcome]:
        in_ms = [(handle, 1000 * timeout_s) for handle, timeout_s in changes]
        return await _unless_deleted(queue, self.leases.change(self._readable(caller, queue), in_ms))

    async def count(self, caller: Caller, queue: CloudQueue) -> LeaseCounts:
        self.access.check(caller, Operation.DESCRIBE_TOPIC, queue.topic)
        return await _unless_deleted(queue, self.leases.count(_leased(queue), 0))

    async def purge(self, caller: Caller, queue: CloudQueue) -> None:
        self.access.check(caller, Operation.ALTER_GROUP, queue.topic)
        self.access.check(caller, Operation.READ_TOPIC, queue.topic)
        self.entries.check_timely()
        with audited(caller, "purge_cloud_queue", queue.name):
            await _unless_deleted(queue, self.leases.purge(_leased(queue), 0))

    def _readable(self, caller: Caller, queue: CloudQueue) -> LeasedQueue:
        self.access.check(caller, Operation.READ_TOPIC, queue.topic)
        self.access.check(caller, Operation.READ_GROUP, queue.topic)
        return _leased(queue, caller.principal)


def _leased(queue: CloudQueue, user: str = "") -> LeasedQueue:
    return LeasedQueue(queue.topic, queue.topic, queue.topic_id, user)


def _deleted(queue: CloudQueue) -> QueueNotFound:
    return QueueNotFound(f"queue {queue.name!r} was deleted", hint="create the queue again")


async def _unless_deleted[Result](queue: CloudQueue, call: Awaitable[Result]) -> Result:
    try:
        return await call
    except UnknownTopicId:
        raise _deleted(queue) from None


def _size_of(record: Message | LeasedRecord) -> int:
    return len(record.value or b"") + sum(len(name) + len(value or b"") for name, value in record.headers)


def _received(topic: str, record: LeasedRecord) -> ReceivedMessage:
    details, body = details_of(record.headers), record.value
    encoding, origin = None, details.full_origin
    if not body or not is_text(body):
        body, encoding = substitute_body(body)
    fields = (
        message_id_of(details, topic, record.offset, record.timestamp_ms),
        record.receipt,
        body,
        delivered_attributes(details, encoding),
        record.timestamp_ms if origin is None else origin.timestamp_ms,
        details.earlier_receive_count + record.delivery_count - record.returned_count,
        details.first_received_ms or record.first_delivered_ms,
        record.until_ms,
        details.sender or ANONYMOUS,
        details.priority,
        record.offset,
        text_of(record.key),
        details.deduplication_id,
        details.trace_header,
        details.source_queue,
    )
    return tuple.__new__(ReceivedMessage, fields)
