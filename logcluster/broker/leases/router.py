"""Implements `Leases` on any broker, by passing each request to the leader of its partition."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, TypeVar, cast

import grpc

from logcluster.broker.forwarding import find_leader, relayed
from logcluster.broker.leases.combining import Combiner
from logcluster.broker.leases.deduplication import Deduplication
from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.leases.polls import Polls
from logcluster.broker.leases.ports import LeasedQueue, LeasedRecord, StoredOnce
from logcluster.broker.metadata.pauses import PauseDetector
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.queues.attempts import attempt_of
from logcluster.core.queues.receipts import partition_of_receipt
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import (
    LogClusterError,
    MessageTooLarge,
    Overloaded,
    QueueFull,
    UnknownTopicId,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import (
    BATCH_SIZE_BYTES_MAX,
    REQUEST_DEADLINE_MS_DEFAULT,
)
from logcluster.model.queues import LateDelete, LeaseCounts, LeaseOutcome
from logcluster.model.routing.messages import Message
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.record.queue_records import decode_joined
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Interrupter
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb, leases_pb2_grpc

POLICY: Final = RetryPolicy(backoff_ms=50, attempt_timeout_ms=5_000)
WATCH_MS: Final = 30_000
"""Shorter than the time after which a leader unloads a queue that nobody asks for."""
POLL_SIZE_BYTES: Final = 1_500
COMBINED_RECEIPTS_MAX: Final = 16
"""A deletion with more receipts gets a request of its own."""

Request = TypeVar("Request")
Response = TypeVar("Response")


class _Terms(NamedTuple):
    """What the receives of one request have in common."""

    queue: LeasedQueue
    partition: int
    lease_ms: int


class _Started(NamedTuple):
    """What one receive has got from a partition."""

    records: list[LeasedRecord]
    is_at_limit: bool
    is_passed_over: bool = False
    """Whether all records of a combined response went to other receives."""


class LeaseRouter:
    """The port documents the methods. It must be subscribed to the metadata."""

    def __init__(
        self,
        leader: LeaseLeader,
        deduplication: Deduplication,
        *,
        peers: Peers,
        image: Callable[[], MetadataImage],
        clock: Clock,
        scope: TaskScope,
        pauses: PauseDetector,
        pool: Pool,
    ) -> None:
        self._pool = pool
        self._pauses = pauses
        self._leader = leader
        self._deduplication = deduplication
        self._peers = peers
        self._image = image
        self._clock = clock
        self._scope = scope
        self._polls: dict[LeasedQueue, Polls] = {}
        self._stubs: dict[int, tuple[grpc.aio.Channel, Any]] = {}
        self._interrupters: dict[int, Interrupter] = {}
        """By the ID of the broker that the calls wait for."""
        self._starts = Combiner(self._start_for_all, scope=scope, on_unclaimed=self._release_unclaimed)
        self._deletions = Combiner(self._delete_for_all, scope=scope)
        self._receive_count = 0
        self.is_ending = False

    def end_waits(self) -> None:
        """The broker shuts down: answer the waiting polls, and let no others wait."""
        self.is_ending = True
        for polls in self._polls.values():
            polls.end_waits()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Stop waiting for leaders that may have been replaced."""
        for broker_id in list(self._interrupters):
            if broker_id not in image.brokers or image.brokers[broker_id].is_fenced:
                self._interrupters.pop(broker_id).interrupt()
        changed = {(one.topic_id, one.partition) for one in delta.changed_partitions} if self._polls else set()
        for queue, polls in self._polls.items():
            for partition, watch in polls.watches.items():
                if (queue.topic_id, partition) in changed or queue.topic_id not in image.topics:
                    watch.interrupt()

    # Receiving.

    async def receive(
        self,
        queue: LeasedQueue,
        *,
        count_max: int,
        lease_ms: int,
        wait_ms: int = 0,
        attempt_id: str = "",
        is_unordered: bool = False,
    ) -> list[LeasedRecord]:
        deadline_ms = self._clock.monotonic_ms() + wait_ms
        attempt = attempt_of(attempt_id) if attempt_id else 0
        self._receive_count += 1
        # A repeated attempt must ask the partitions in the same order.
        partitions = asked = self.partitions(queue, attempt or self._receive_count)
        if wait_ms and not attempt:
            asked = self.unwatched(queue, partitions)
        while True:
            is_at_limit = False
            for partition in asked:
                terms = _Terms(queue, partition, lease_ms)
                started = await self._starts.call(terms, count_max) if is_unordered and not attempt else None
                # A response's size is limited, so the queue may have more. A long poll learns that from its watch.
                if started is None or (started.is_passed_over and not wait_ms):
                    started = await self._start(terms, count_max, attempt)
                if started.records:
                    return started.records
                is_at_limit = is_at_limit or started.is_at_limit
            if is_at_limit and not wait_ms:
                raise QueueFull(
                    f"the queue of group {queue.group!r} has reached queue.in.flight.max or its owner's memory limit",
                    hint="delete the records that have been processed",
                    topic=queue.topic,
                )
            remaining_ms = deadline_ms - self._clock.monotonic_ms()
            if remaining_ms <= 0 or self.is_ending:
                return []
            woken = await self.wait(queue, partitions, count_max, remaining_ms)
            if woken is None:
                return []
            asked = [woken]

    async def wait(self, queue: LeasedQueue, partitions: Sequence[int], count_max: int, wait_ms: int) -> int | None:
        """As `Polls.wait`, within the user's share."""
        self._pool.check(queue.user, size_bytes := POLL_SIZE_BYTES + 8 * len(partitions))
        self._pool.add(queue.user, size_bytes)
        try:
            return await self._polls_of(queue).wait(partitions, count_max, wait_ms)
        finally:
            self._pool.add(queue.user, -size_bytes)

    def unwatched(self, queue: LeasedQueue, partitions: list[int]) -> list[int]:
        """Leave out the partitions whose leaders will report their next records anyway."""
        polls = self._polls.get(queue)
        return partitions if polls is None else [one for one in partitions if one not in polls.watches]

    async def _start(self, terms: _Terms, count_max: int, attempt: int = 0) -> _Started:
        name = led_partition(terms.queue, terms.partition)
        request = pb.StartLeasesRequest(queue=name, count_max=count_max, lease_ms=terms.lease_ms, attempt=attempt)
        response = await self.call(name, "StartLeases", self._leader.start, request)
        return _Started(decode_leases(terms.partition, response.records), response.is_at_limit)

    async def _start_for_all(self, terms: _Terms, counts: Sequence[int]) -> list[_Started]:
        started = await self._start(terms, sum(counts))
        return [
            _Started(records, started.is_at_limit, is_passed_over=bool(started.records) and not records)
            for records in _split(started.records, counts)
        ]

    def _release_unclaimed(self, terms: _Terms, started: _Started) -> None:
        async def release() -> None:
            with suppress(LogClusterError):  # the leases end by themselves
                await self.release(terms.queue, [record.receipt for record in started.records])

        if started.records:
            self._scope.spawn(release(), name="release")

    def partition_count(self, queue: LeasedQueue) -> int:
        topic = self._image().topics.get(queue.topic_id)
        return 1 if topic is None else len(topic.partitions)

    def partitions(self, queue: LeasedQueue, rotation: int) -> list[int]:
        """The partitions to ask, in order. Those without a leader are left out, unless none has one."""
        topic = self._image().topics.get(queue.topic_id)
        if topic is None or len(topic.partitions) == 1:
            return [0]
        led = [index for index, partition in topic.partitions.items() if partition.leader_id is not None] or [0]
        first = rotation % len(led)
        return led[first:] + led[:first]

    def _polls_of(self, queue: LeasedQueue) -> Polls:
        polls = self._polls.get(queue)
        if polls is None:
            polls = self._polls[queue] = Polls(
                partial(self._await_available, queue),
                is_retriable=partial(self._is_retriable, queue.topic_id),
                on_idle=partial(self._polls.pop, queue),
                clock=self._clock,
                scope=self._scope,
            )
        return polls

    async def _await_available(self, queue: LeasedQueue, partition: int) -> int:
        request = pb.AwaitAvailableRequest(queue=led_partition(queue, partition), wait_ms=WATCH_MS)
        try:
            response: pb.AwaitAvailableResponse = await self._peers.call_once(
                await self._locate(request.queue),
                local=partial(self._leader.await_available, request),
                remote=partial(self._call_remotely, "AwaitAvailable", request),
                timeout_ms=WATCH_MS + 5_000,
            )
        except LogClusterError as error:
            self._check_existence(request.queue, error)
            raise
        return response.available_count

    # Settling.

    async def delete(
        self, queue: LeasedQueue, receipts: Sequence[str], *, late: LateDelete = "if-free"
    ) -> list[LeaseOutcome]:
        return await self._settle(queue, receipts, late=late)

    async def change(self, queue: LeasedQueue, changes: Sequence[tuple[str, int]]) -> list[LeaseOutcome]:
        return await self._settle(queue, [receipt for receipt, _ in changes], [ms for _, ms in changes])

    async def release(self, queue: LeasedQueue, receipts: Sequence[str]) -> None:
        await self._settle(queue, receipts, is_release=True)

    async def _settle(
        self,
        queue: LeasedQueue,
        receipts: Sequence[str],
        durations_ms: Sequence[int] = (),
        *,
        late: LateDelete = "never",
        is_release: bool = False,
    ) -> list[LeaseOutcome]:
        outcomes: list[LeaseOutcome] = ["invalid"] * len(receipts)
        for partition, indexes in self.by_partition(queue, receipts).items():
            some = [receipts[index] for index in indexes]
            if durations_ms or is_release or len(some) > COMBINED_RECEIPTS_MAX:
                request = pb.SettleLeasesRequest(
                    queue=led_partition(queue, partition),
                    receipts=some,
                    lease_ms=[durations_ms[index] for index in indexes] if durations_ms else None,
                    late=late,
                    is_release=is_release,
                )
                settled = await self._settle_in_partition(request)
            else:
                settled = await self._deletions.call((queue, partition, late), some)
            for index, outcome in zip(indexes, settled, strict=True):
                outcomes[index] = outcome
        return outcomes

    def by_partition(self, queue: LeasedQueue, receipts: Sequence[str]) -> dict[int, list[int]]:
        """Group the indexes of receipts. Those that name no partition of the queue are left out."""
        indexes: dict[int, list[int]] = {}
        count = self.partition_count(queue)
        for index, receipt in enumerate(receipts):
            if (partition := partition_of_receipt(receipt)) is not None and partition < count:
                indexes.setdefault(partition, []).append(index)
        return indexes

    async def _delete_for_all(
        self, key: tuple[LeasedQueue, int, LateDelete], calls: Sequence[Sequence[str]]
    ) -> list[list[LeaseOutcome]]:
        queue, partition, late = key
        receipts = [receipt for some in calls for receipt in some]
        request = pb.SettleLeasesRequest(queue=led_partition(queue, partition), receipts=receipts, late=late)
        return _split(await self._settle_in_partition(request), map(len, calls))

    async def _settle_in_partition(self, request: pb.SettleLeasesRequest) -> Sequence[LeaseOutcome]:
        unknown: list[LogClusterError] = []
        response = await self.call(request.queue, "SettleLeases", self._leader.settle, request, unknown.append)
        outcomes = cast("Sequence[LeaseOutcome]", response.outcomes)
        if not unknown:
            return outcomes
        # An earlier attempt may have had the effect that the last one reports as an obstacle.
        return [
            "done" if (outcome, lease_ms) in (("finished", None), ("finished", 0), ("expired", 0)) else outcome
            for outcome, lease_ms in zip(outcomes, request.lease_ms or [None] * len(outcomes), strict=True)
        ]

    # Other requests.

    async def peek(self, queue: LeasedQueue, partition: int, *, count_max: int) -> list[LeasedRecord]:
        request = pb.PeekVisibleRequest(queue=led_partition(queue, partition), count_max=count_max)
        response = await self.call(request.queue, "PeekVisible", self._leader.peek, request)
        records = {record.offset: record for record in decode_leases(partition, response.records)}
        return [records[offset] for offset in response.offsets if offset in records]

    async def count(self, queue: LeasedQueue, partition: int) -> LeaseCounts:
        request = pb.CountUnfinishedRequest(queue=led_partition(queue, partition))
        response = await self.call(request.queue, "CountUnfinished", self._leader.count, request)
        return LeaseCounts(response.visible, response.in_flight, response.delayed)

    async def purge(self, queue: LeasedQueue, partition: int) -> None:
        request = pb.PurgeUnfinishedRequest(queue=led_partition(queue, partition))
        await self.call(
            request.queue, "PurgeUnfinished", self._leader.purge, request, _raise, is_late=self._pauses.watch()
        )

    async def append_once(
        self, topic: str, topic_id: TopicId, partition: int, messages: Sequence[Message], user: str = ""
    ) -> list[StoredOnce]:
        builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        if not all(builder.append(0, *message) for message in messages):
            raise MessageTooLarge(f"the records of one request must not exceed {BATCH_SIZE_BYTES_MAX} bytes")
        name = pb.LedPartition(topic=topic, topic_id=topic_id, partition=partition, user=user)
        request = pb.AppendUniqueRequest(partition=name, batch=builder.build())
        response = await self.call(name, "AppendUnique", self._deduplication.append, request)
        return list(map(StoredOnce, response.offsets, response.timestamps_ms, response.are_duplicates, strict=False))

    # Reaching the leader.

    async def call(
        self,
        name: pb.LedPartition,
        method: str,
        local: Callable[[Request, int], Awaitable[Response]],
        request: Request,
        on_unknown_outcome: Callable[[LogClusterError], None] | None = None,
        *,
        is_late: Callable[[], bool] = lambda: False,
        is_interruptible: bool = False,
    ) -> Response:
        """Call a partition's leader, with retries. An interruptible call stops waiting for a broker that is fenced."""
        remote = partial(self._call_until_fenced, name) if is_interruptible else self._call_remotely
        topic_id = TopicId(name.topic_id)

        def is_retriable(error: LogClusterError) -> bool:
            if not error.definite and on_unknown_outcome is not None:
                on_unknown_outcome(error)
            return self._is_retriable(topic_id, error)

        try:
            return await self._peers.call(
                partial(self._locate, name),
                local=partial(local, request),
                remote=partial(remote, method, request),
                policy=POLICY,
                timeout_ms=REQUEST_DEADLINE_MS_DEFAULT,
                is_retriable=is_retriable,
                is_late=is_late,
            )
        except LogClusterError as error:
            self._check_existence(name, error)
            raise

    def _check_existence(self, name: pb.LedPartition, error: LogClusterError) -> None:
        """Only the metadata proves a deletion. Without it, a broker that does not know the topic is behind."""
        if name.topic_id in self._image().deleted_topic_ids:
            raise UnknownTopicId(f"topic {name.topic!r} was deleted", topic_id=name.topic_id.hex()) from None
        if (restated := relayed(error, name.topic)) is not error:
            raise restated from None

    def _is_retriable(self, topic_id: TopicId, error: LogClusterError) -> bool:
        """Clients back off from an overloaded leader themselves."""
        may_pass = (error.retriable or not error.definite) and not isinstance(error, Overloaded)
        return may_pass and topic_id not in self._image().deleted_topic_ids

    async def _locate(self, name: pb.LedPartition) -> BrokerRegistration:
        return find_leader(self._image(), name.topic, TopicId(name.topic_id), name.partition)

    async def _call_until_fenced(
        self, name: pb.LedPartition, method: str, request: object, channel: grpc.aio.Channel, timeout_ms: int
    ) -> Any:
        leader = await self._locate(name)
        async with self._interrupters.setdefault(leader.broker_id, Interrupter()).guard():
            return await self._call_remotely(method, request, channel, timeout_ms)

    def _call_remotely(self, method: str, request: object, channel: grpc.aio.Channel, timeout_ms: int) -> Any:
        known = self._stubs.get(id(channel))
        if known is None:
            if len(self._stubs) > len(self._image().brokers):
                self._stubs.clear()  # some channels have been replaced
            known = self._stubs[id(channel)] = channel, leases_pb2_grpc.LeaderLeaseServiceStub(channel)
        return getattr(known[1], method)(request, timeout=timeout_ms / 1000)


def _raise(error: LogClusterError) -> None:
    raise error


def _split[Item](items: Iterable[Item], counts: Iterable[int]) -> list[list[Item]]:
    remaining = iter(items)
    return [list(islice(remaining, count)) for count in counts]


def led_partition(queue: LeasedQueue, partition: int) -> pb.LedPartition:
    return pb.LedPartition(
        topic=queue.topic,
        topic_id=queue.topic_id,
        partition=partition,
        group=queue.group,
        user=queue.user,
        author=queue.author,
    )


def decode_leases(partition: int, leased: pb.LeasedBatches) -> list[LeasedRecord]:
    records = [record for batch in leased.batches for record in decode_joined(batch, check_crc=False)]
    receipts, until_ms, new = leased.receipts or [""] * len(records), leased.until_ms, tuple.__new__
    returned_counts = leased.returned_counts or [0] * len(records)
    return [
        new(
            LeasedRecord,
            (
                partition,
                one.offset,
                one.timestamp,
                one.key,
                one.value,
                one.headers,
                receipt,
                count,
                first_ms,
                until_ms,
                returned,
            ),
        )
        for one, receipt, count, first_ms, returned in zip(
            records, receipts, leased.delivery_counts, leased.first_delivered_ms, returned_counts, strict=True
        )
    ]
