"""Requests about leases and de-duplicated records, with their ACLs, quotas and limits."""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from typing import Final, NamedTuple

from logcluster.broker.leases.leader import SETTLEMENT_KINDS
from logcluster.broker.leases.ports import LeasedQueue, LeasedRecord, Leases, StoredOnce
from logcluster.broker.leases.presence import WorkerPresence
from logcluster.broker.leases.workers import Demand, LeaseWorkers
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.named_queues import policy_of_group
from logcluster.core.queues.prefetch import allows_prefetch
from logcluster.model.abbreviation import NAME_LENGTH_MAX
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRecord, InvalidRequest, LogClusterError, UnknownTopicOrPartition
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import (
    LEASE_MS_MAX,
    LEASE_WAIT_MS_MAX,
    LEASED_AT_ONCE_MAX,
    MESSAGE_ID_SIZE_BYTES_MAX,
    MIB,
    QUEUE_TEXT_LENGTH_MAX,
    QUEUE_TRACEBACK_BYTES_MAX,
)
from logcluster.model.names import check_group_id
from logcluster.model.printable import truncate_utf8
from logcluster.model.queues import LeaseOutcome
from logcluster.model.routing.messages import Message
from logcluster.model.transactions import TransactionIdentity
from logcluster.record.header_filter import HeaderFilter
from logcluster.wire.gen.logcluster.v1 import leases_pb2 as pb, messaging_pb2
from logcluster.wire.record_messages import record_parts

ATTEMPT_ID_LENGTH_MAX: Final = 128
WORKER_ID_SIZE_BYTES_MAX: Final = 64
PROCESS_SIZE_BYTES_MAX: Final = 255
APPENDED_HEADERS_MAX: Final = 16_000
"""In one request, which is converted in one turn of the event loop."""
WORK_SIZE_BYTES_MAX: Final = 4 * MIB
_RESPONSE_MS: Final = 500
"""A wait ends this long before the caller's deadline, so that it gets an empty response instead of a timeout."""

LeasedRecords = list[LeasedRecord]
TimeRemaining = Callable[[], float | None]
"""Returns the seconds until the caller gives up, or None if it has no deadline."""


class ReceivedWork(NamedTuple):
    """The fields of a `ReceiveResponse`."""

    records: LeasedRecords
    lease_ms: int
    time_limit_ms: int
    may_prefetch: bool


class LeaseRequests:
    """Authorizes and runs lease requests. Every method raises what `Access.check` and `Leases` raise."""

    def __init__(
        self,
        leases: Leases,
        workers: LeaseWorkers,
        presence: WorkerPresence,
        *,
        image: Callable[[], MetadataImage],
        access: Access,
        quotas: Quotas,
        storage: StorageQuotas,
    ) -> None:
        self._leases = leases
        self._workers = workers
        self._presence = presence
        self._image = image
        self._access = access
        self._quotas = quotas
        self._storage = storage

    async def receive(
        self, caller: Caller, request: pb.ReceiveLeasesRequest, time_remaining_s: TimeRemaining
    ) -> LeasedRecords:
        """Lease records, which count against `consumer_byte_rate`. Cancellation: records may be leased."""
        queue = self._queue(caller, request.group, request.topic)
        _check_receive(request)
        self._quotas.browsing(caller)
        records = await self._leases.receive(
            queue,
            count_max=request.max_records,
            lease_ms=request.lease_ms,
            wait_ms=_wait_ms(request.max_wait_ms, time_remaining_s()),
            attempt_id=request.attempt_id,
        )
        return await self._hand_over(caller, queue, records)

    async def receive_work(
        self, caller: Caller, request: messaging_pb2.ReceiveRequest, time_remaining_s: TimeRemaining
    ) -> ReceivedWork:
        """Lease records to a worker. Cancellation: they are given back."""
        queue = self._queue(caller, request.group, request.topic)
        _check_receive(request)
        _check_worker(request.worker)
        allowance = await self._quotas.fetching(caller, WORK_SIZE_BYTES_MAX, request.max_wait_ms)
        self._quotas.browsing(caller)  # after an empty response, the client would give up the leases of its attempt
        lease_ms = request.lease_ms or self._default_lease_ms(queue)
        with self._presence.call(queue, request.worker, caller.address) as worker:
            work = await self._workers.receive(
                Demand(
                    queue, request.max_records, allowance.size_bytes_max, lease_ms, request.attempt_id, request.worker
                ),
                wait_ms=_wait_ms(request.max_wait_ms, time_remaining_s()),
                is_retry=request.is_retry,
            )
            if work:
                worker.lease_count += len(work.records)
                worker.lease_ms = lease_ms
        policy = policy_of_group(self._image(), queue.group)  # it may have changed during the wait
        records, may_prefetch = work or ([], allows_prefetch(policy))
        return ReceivedWork(await self._hand_over(caller, queue, records), lease_ms, policy.time_limit_ms, may_prefetch)

    def _default_lease_ms(self, queue: LeasedQueue) -> int:
        return min(policy_of_group(self._image(), queue.group).lock_duration_ms, LEASE_MS_MAX)

    async def _hand_over(self, caller: Caller, queue: LeasedQueue, records: LeasedRecords) -> LeasedRecords:
        if not records:
            return records
        try:
            self._check_reader(caller, queue.group, queue.topic)
        except LogClusterError:  # the caller lost its rights while it waited
            await self._leases.release(queue, [record.receipt for record in records])
            raise
        self._quotas.fetched(caller, sum(len(record.key or b"") + len(record.value or b"") for record in records))
        return records

    async def delete(self, caller: Caller, request: pb.DeleteLeasesRequest) -> list[LeaseOutcome]:
        """Finish leased records. Cancellation: they may be finished."""
        queue = self._queue(caller, request.group, request.topic)
        _check_count(request.receipts)
        return await self._leases.delete(queue, list(request.receipts), late="if-free")

    async def change(self, caller: Caller, request: pb.ChangeLeasesRequest) -> list[LeaseOutcome]:
        """Set when leases end. Cancellation: they may be changed."""
        queue = self._queue(caller, request.group, request.topic)
        _check_count(request.receipts)
        _check_range("lease_ms", request.lease_ms, 0, LEASE_MS_MAX)
        return await self._leases.change(queue, [(receipt, request.lease_ms) for receipt in request.receipts])

    async def settle(self, caller: Caller, request: messaging_pb2.SettleRequest) -> list[LeaseOutcome]:
        """Apply the actions of a worker. Cancellation: it may be done."""
        queue = self._queue(caller, request.group, request.topic)
        _check_count(request.actions)
        _check_worker(request.worker)
        actions = list(request.actions)  # each access to a repeated field creates an object
        for action in actions:
            if action.action not in SETTLEMENT_KINDS:
                raise InvalidRequest(f"{action.action} is not an action", hint="set `action` for every receipt")
            if action.delay_ms < 0:
                raise InvalidRequest(f"delay_ms must not be negative, but is {action.delay_ms}")
            if action.reason:
                action.reason = action.reason[:QUEUE_TEXT_LENGTH_MAX]
            if action.traceback:
                action.traceback = truncate_utf8(action.traceback, QUEUE_TRACEBACK_BYTES_MAX)
        with self._presence.call(queue, request.worker, caller.address) as worker:
            extensions = [one.delay_ms for one in actions if one.action == messaging_pb2.SETTLE_ACTION_EXTEND]
            worker.lease_count = max(worker.lease_count - len(actions), 0) + len(extensions)
            if extensions:
                worker.lease_ms = min(max(extensions), LEASE_MS_MAX) or worker.lease_ms or self._default_lease_ms(queue)
            return await self._workers.settle(queue, actions, request.worker)

    async def accept_in_transaction(
        self, caller: Caller, group: str, topic: str, receipts: Sequence[str], transaction: TransactionIdentity
    ) -> bool:
        """Finish leased records when a transaction commits. After an abort, their leases continue.

        Returns:
            False if one of the leases is no longer held. The transaction must then be aborted.

        Raises:
            ConcurrentTransactions: another transaction still holds one of the records.
        Cancellation: it may be done.
        """
        self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, transaction.transactional_id)
        queue = self._queue(caller, group, topic)
        _check_count(receipts)
        return await self._workers.accept(queue, receipts, transaction)

    async def append_once(
        self, caller: Caller, request: pb.AppendOnceRequest, time_remaining_s: TimeRemaining
    ) -> list[StoredOnce]:
        """Append records that are not duplicates. Returns late if the caller is over `producer_byte_rate`.

        Cancellation: they may be stored.
        """
        self._access.check(caller, Operation.WRITE_TOPIC, request.topic)
        topic = self._topic(request.topic)
        if not 0 <= request.partition < len(topic.partitions):
            raise UnknownTopicOrPartition(f"topic {topic.name!r} has no partition {request.partition}")
        _check_count(request.records)
        header_count = sum(len(item.record.headers) for item in request.records)
        _check_range("the number of headers", header_count, 0, APPENDED_HEADERS_MAX)
        self._storage.check(topic.name)
        self._quotas.producing(caller)
        header_filter = self._access.header_filter(caller, topic.name)
        messages = [_message(item, header_filter) for item in request.records]
        if not messages:
            return []
        stored = await self._leases.append_once(
            topic.name, topic.topic_id, request.partition, messages, caller.principal
        )
        await self._quotas.hold(self._quotas.produced(caller, request.ByteSize()), time_remaining_s())
        return stored

    def _queue(self, caller: Caller, group: str, topic: str) -> LeasedQueue:
        self._check_reader(caller, group, topic)
        check_group_id(group)
        return LeasedQueue(group, topic, self._topic(topic).topic_id, caller.principal, self._access.author_of(caller))

    def _check_reader(self, caller: Caller, group: str, topic: str) -> None:
        self._access.check(caller, Operation.READ_GROUP, group)
        self._access.check(caller, Operation.READ_TOPIC, topic)

    def _topic(self, name: str) -> TopicImage:
        topic = self._image().topic_by_name(name)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {name[:NAME_LENGTH_MAX]!r} does not exist")
        return topic


def _message(item: pb.IdentifiedRecord, header_filter: HeaderFilter | None) -> Message:
    (key, value, headers), message_id = record_parts(item.record), item.message_id.encode()
    _check_range("the size of a message ID in bytes", len(message_id), 1, MESSAGE_ID_SIZE_BYTES_MAX)
    if value is None:
        raise InvalidRecord("a record with a message ID must have a value", hint="send tombstones without an ID")
    others = [header for header in headers if header[0] != MESSAGE_ID_HEADER]
    if header_filter is not None:
        if not header_filter.apply(key, [(MESSAGE_ID_HEADER, message_id)]):
            raise InvalidRecord("the message ID is reserved for move tasks", hint="choose another ID")
        others = header_filter.apply(key, others)
    return Message(key, value, [*others, (MESSAGE_ID_HEADER, message_id)])


def _wait_ms(wanted_ms: int, remaining_s: float | None) -> int:
    return wanted_ms if remaining_s is None else max(0, min(wanted_ms, int(remaining_s * 1000) - _RESPONSE_MS))


def _check_receive(request: pb.ReceiveLeasesRequest | messaging_pb2.ReceiveRequest) -> None:
    _check_range("max_records", request.max_records, 1, LEASED_AT_ONCE_MAX)
    _check_range("lease_ms", request.lease_ms, 0, LEASE_MS_MAX)
    _check_range("max_wait_ms", request.max_wait_ms, 0, LEASE_WAIT_MS_MAX)
    _check_range("the length of attempt_id", len(request.attempt_id), 0, ATTEMPT_ID_LENGTH_MAX)


def _check_worker(worker: messaging_pb2.WorkerInfo) -> None:
    _check_range("the size of worker.id in bytes", len(worker.id.encode()), 0, WORKER_ID_SIZE_BYTES_MAX)
    _check_range("the size of worker.process in bytes", len(worker.process.encode()), 0, PROCESS_SIZE_BYTES_MAX)
    if worker.concurrency < 0 or worker.time_limit_ms < 0:
        raise InvalidRequest("worker.concurrency and worker.time_limit_ms must not be negative")


def _check_count(items: Sized) -> None:
    _check_range("the number of entries", len(items), 0, LEASED_AT_ONCE_MAX)


def _check_range(name: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise InvalidRequest(f"{name} must be from {low} to {high}, not {value}")
