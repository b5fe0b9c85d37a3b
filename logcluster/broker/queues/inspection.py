"""Operator requests on queues: describe their depth and workers, peek at records, and retry, drop or requeue them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.log_reader import FOUND_SIZE_BYTES_MAX
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.reading import STORE_ERRORS, STORE_WAIT_MS
from logcluster.broker.queues.requeueing import requeue
from logcluster.broker.queues.waiting import prepare_purge
from logcluster.broker.queues.window import Portion
from logcluster.broker.queues.worker_descriptions import DescribedSession, describe_workers, find_long_delivery
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.reads import remote_source
from logcluster.broker.requests.partitions import NamesPartition
from logcluster.broker.requests.typed_records import ResponseSpace, Unpacker
from logcluster.core.queues.deliveries import QueueDescription, RecordDescription, Refusal
from logcluster.core.queues.ended_records import Decision
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import LogClusterError, QueueNotFound, RequestTimedOut
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import ANSWER_SIZE_BYTES_DEFAULT, BATCH_SIZE_BYTES_MAX
from logcluster.model.queues import LongDelivery, QueueStall
from logcluster.record.queue_records import timestamps_of
from logcluster.record.steps import DecodedRecord
from logcluster.runtime.scope import TaskScope

ASKED_AT_ONCE_MAX: Final = 32
_AVAILABLE: Final = RecordDescription(state="available")


class DescribedPartition(NamedTuple):
    """A queue in one partition."""

    topic: str
    partition: int
    queue: QueueDescription | None
    end_offset: int = 0
    oldest_timestamp_ms: int = 0
    error: LogClusterError | None = None
    """Why there is no description."""
    stall: QueueStall | None = None
    is_paused: bool = False
    has_receivers: bool = False
    consumer_count: int | None = None
    long_delivery: LongDelivery | None = None


class PeekedRecord(NamedTuple):
    """An unfinished record."""

    record: DecodedRecord
    description: RecordDescription


class QueueInspector:
    """Serves operator requests for the queues on this broker."""

    def __init__(self, queues: LocalQueues, unpacker: Unpacker) -> None:
        self._queues = queues
        self._unpacker = unpacker

    async def describe(
        self, group: str, topics: Sequence[str], *, timeout_ms: int
    ) -> tuple[list[DescribedPartition], list[DescribedSession]]:
        """The queue in every partition that is led here, and the workers that are connected.

        Args:
            topics: none: all that the group has worked on.

        Raises:
            UnknownTopicOrPartition: one of the topics does not exist.
        Cancellation: atomic.
        """
        for topic in topics:
            self._queues.topic_id(topic)
        led = self._queues.led(topics or [name for name in self._queues.topics() if not is_internal(name)])
        gate = asyncio.Semaphore(ASKED_AT_ONCE_MAX)
        found: list[DescribedPartition] = []

        async def describe(leadership: Leadership) -> None:
            async with gate:
                # A partition that does not load must not make the whole response late.
                described = await self._describe(group, leadership, timeout_ms=timeout_ms // 2)
            if described is not None:
                found.append(described)

        async with TaskScope("describe-queue") as scope:
            for task in [scope.spawn(describe(leadership), name="partition") for leadership in led]:
                await task
        return sorted(found, key=lambda item: item[:2]), describe_workers(self._queues, group)

    async def _describe(self, group: str, leadership: Leadership, *, timeout_ms: int) -> DescribedPartition | None:
        replica, environment = leadership.replica, self._queues.environment
        is_named = group == replica.topic and environment.named_queue_of(replica.topic_id) is not None
        found = DescribedPartition(replica.topic, replica.index, None)
        if is_named:
            found = found._replace(consumer_count=environment.consumer_count_of(replica.topic_id))
        try:
            queue = await self._existing(group, leadership, timeout_ms=timeout_ms)
            if queue is None:  # a named queue has no state until it is used
                end_offset = replica.last_stable_offset
                is_unused = is_named and replica.start_offset >= end_offset
                return found._replace(queue=_empty(end_offset), end_offset=end_offset) if is_unused else None
            core = await queue.require_core(timeout_ms=timeout_ms)
            core.end_offset = replica.last_stable_offset
            description, stall = core.describe(), self._queues.stall_of(queue)
            oldest_offset = description.oldest_offset
            if oldest_offset is None and core.read_offset < core.end_offset:
                oldest_offset = core.read_offset
            timestamp_ms = 0
            # A read that fails is reported as the stall, together with the counts.
            if oldest_offset is not None and (stall is None or stall.reason != "read-failed"):
                timestamp_ms = await self._timestamp_at(queue, oldest_offset)
        except LogClusterError as error:
            return found._replace(error=error)
        return found._replace(
            queue=description,
            end_offset=core.end_offset,
            oldest_timestamp_ms=timestamp_ms,
            stall=stall,
            is_paused=core.policy.is_paused,
            has_receivers=queue.has_receivers,
            long_delivery=find_long_delivery(self._queues, group, core),
        )

    async def _timestamp_at(self, queue: QueuePartitionDriver, offset: int) -> int:
        """The time of the first record from an offset on; 0 if there is none, or the object store fails or is slow."""
        replica = queue.leadership.replica
        is_remote = remote_source(replica, max(offset, replica.start_offset)) is not None
        try:
            async with asyncio.timeout(STORE_WAIT_MS / 1000 if is_remote else None):
                portions = await queue.reader.scan(offset, 1, lambda _: True)
        except (TimeoutError, *STORE_ERRORS):
            return 0
        if not portions:
            return 0
        cut = portions[0].batch.cut
        record = cut.records[cut.offsets.index(portions[0].offsets[0])]
        return timestamps_of(cut._replace(records=[record]))[0]

    async def peek(
        self,
        group: str,
        item: NamesPartition,
        from_offset: int,
        count_max: int,
        *,
        first_bytes_max: int,
        timeout_ms: int,
    ) -> tuple[list[PeekedRecord], int]:
        """Unfinished records of one partition, and where to go on.

        Raises:
            QueueNotFound: the group has never worked on the partition.
            LogClusterError: as `LocalQueues.leadership` and `QueuePartitionDriver.require_core`; or the log cannot be
                read.
        Cancellation: atomic.
        """
        queue = await self._find(group, item, timeout_ms=timeout_ms)
        core = await queue.require_core(timeout_ms=timeout_ms)
        async with queue.reader.reserve(count_max, FOUND_SIZE_BYTES_MAX):
            portions, _ = await queue.reader.look(core.unfinished(from_offset, count_max))
            count = sum(len(portion.offsets) for portion in portions)
            if count < count_max:
                begin = max(from_offset, core.read_offset)
                portions += await queue.reader.scan(
                    begin, count_max - count, lambda offset: not core.is_finished(offset)
                )
                count = sum(len(portion.offsets) for portion in portions)
            records = await self._unpack(portions, first_bytes_max)
        is_all = len(records) == count < count_max
        next_offset = queue.leadership.replica.last_stable_offset if is_all else records[-1].offset + 1
        return [PeekedRecord(record, _describe(core, record.offset)) for record in records], next_offset

    async def decide(
        self, group: str, item: NamesPartition, offsets: Sequence[int], decision: Decision, *, timeout_ms: int
    ) -> list[Refusal]:
        """Say what becomes of records that no worker has; returns those of which that cannot be said now.

        Raises:
            QueueNotFound, LogClusterError: as `peek`.
            RequestTimedOut: it may be decided.
        Cancellation: it may be decided.
        """
        queue = await self._find_to_change(group, item, timeout_ms=timeout_ms)
        core, reader = await queue.require_core(timeout_ms=timeout_ms), queue.reader
        if core.read_offset <= (last_offset := max(offsets)):  # only a record that has been read can be changed
            reader.read_up_to(last_offset + 1)
            timeout_ms //= 2
            await queue.changed.until(
                lambda: queue.is_over or not reader.is_reading or core.read_offset > last_offset, timeout_ms
            )
        kept: asyncio.Future[list[Refusal]] = asyncio.get_running_loop().create_future()

        def notify(refused: list[Refusal], error: LogClusterError | None) -> None:
            if kept.done():
                return  # nobody waits any more
            if error is None:
                kept.set_result(refused)
            else:
                kept.set_exception(error)

        queue.decide(offsets, decision, notify)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                return await kept
        except TimeoutError:
            raise RequestTimedOut("the change was not stored before the timeout; it may still take effect") from None

    async def requeue(
        self, group: str, item: NamesPartition, checksums: Mapping[int, int], *, timeout_ms: int
    ) -> list[Refusal]:
        """Deliver finished records again; see `requeueing.requeue`. Raises and cancellation: as `decide`."""
        queue = await self._find_to_change(group, item, timeout_ms=timeout_ms)
        core = await queue.require_core(timeout_ms=timeout_ms)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                return await requeue(queue, core, checksums)
        except TimeoutError:
            raise RequestTimedOut(
                "the requeued records were not stored before the timeout; they may still be delivered"
            ) from None

    async def purge(self, group: str, item: NamesPartition, *, timeout_ms: int) -> int:
        """As `LocalQueues.purge`, but waits for open transactions, and raises QueueNotFound for a missing queue."""
        queue = await self._find(group, item, timeout_ms=timeout_ms)
        remaining_ms = await prepare_purge(queue, self._queues.environment, timeout_ms=timeout_ms)
        return await self._queues.purge(group, item, timeout_ms=remaining_ms)

    async def _existing(self, group: str, leadership: Leadership, *, timeout_ms: int) -> QueuePartitionDriver | None:
        loaded = self._queues.loaded(group, leadership)
        if loaded is None or loaded.core is None:
            self._queues.check_state_available(group, leadership)
        return await self._queues.existing(group, leadership, timeout_ms=timeout_ms)

    async def _find_to_change(self, group: str, item: NamesPartition, *, timeout_ms: int) -> QueuePartitionDriver:
        self._queues.check_state_available(group, self._queues.leadership(item))
        return await self._find(group, item, timeout_ms=timeout_ms)

    async def _find(self, group: str, item: NamesPartition, *, timeout_ms: int) -> QueuePartitionDriver:
        queue = await self._existing(group, self._queues.leadership(item), timeout_ms=timeout_ms)
        if queue is None:
            raise QueueNotFound(group=group, topic=item.topic, partition=item.partition)
        return queue

    async def _unpack(self, portions: Sequence[Portion], first_bytes_max: int) -> list[DecodedRecord]:
        """Raises MessageTooLarge: the first record fits no answer."""
        if not portions:
            return []
        data = b"".join([portion.encode_within(BATCH_SIZE_BYTES_MAX) for portion in portions])
        room = ResponseSpace(ANSWER_SIZE_BYTES_DEFAULT, first_bytes_max, first_bytes_max)
        return (await self._unpacker.unpack(data, portions[0].offsets[0], room)).records


def _empty(offset: int) -> QueueDescription:
    return QueueDescription(
        start_offset=offset,
        depth=0,
        in_flight_count=0,
        delayed_count=0,
        archiving_count=0,
        set_aside_count=0,
        is_full=False,
        blocked_offset=None,
        oldest_offset=None,
    )


def _describe(core: QueuePartitionState, offset: int) -> RecordDescription:
    return core.describe_record(offset) or _AVAILABLE
