"""The fetch path of consumers: committed records only, with a size budget, long polling and cached tail reads.

The listener supplies the encoder of the response, so records are encoded once and their encoded size is counted.

Invariants: no record at or above the high watermark is returned, nor, for a read-committed consumer, at or above
the last stable offset. A response never exceeds what its client accepts. A consumer always makes progress, so the
first batch may exceed the requested size, and a batch that fits in no response is an error. A reader registers
before it reads, so it misses no change of the high watermark.

A consumer with a rack may be redirected to a follower (`replication.follower_reads`). A follower applies the same
limits to its own high watermark. It never reports a range error or a divergence, because a consumer moves its position
on those: it sends the consumer back to the leader.

Records in the object store are loaded in the background. The fetch waits for them as for new records, so they never
delay its other partitions.

On a broker that may have been fenced, a wait that finds no records ends early and fails (`replication.cut_off_errors`).

Source: KIP-320 (epochs), KIP-207, KIP-392 (followers).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, TypeVar

from logcluster.broker.queues.bodies import SMALL_SIZE_BYTES, is_behind
from logcluster.broker.replication.cut_off_errors import refuse_idle_reader
from logcluster.broker.replication.follower_reads import FollowerReads
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.reads import read_cached, read_local, remote_source
from logcluster.broker.replication.replica import RemoteReads
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.partitions import PartitionFinder, find_partition
from logcluster.broker.requests.typed_records import NoRoomLeft, ResponseSpace, Unpacker
from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.core.replication.read_replica import ClientLocation
from logcluster.core.rights.pools import Pool
from logcluster.model.caller import Caller
from logcluster.model.epochs import EpochEnd
from logcluster.model.errors import (
    LogClusterError,
    MessageTooLarge,
    NotLeaderOrFollower,
    OffsetNotAvailable,
    OffsetOutOfRange,
    RemoteStorageUnavailable,
    UnknownLeaderEpoch,
)
from logcluster.model.limits import (
    ANSWER_SIZE_BYTES_DEFAULT,
    BATCH_SIZE_BYTES_MAX,
    DEADLINE_MS_MAX,
    FETCH_SIZE_BYTES_MAX,
    MIB,
)
from logcluster.model.probes import probe
from logcluster.record.steps import DecodedRecord
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget
from logcluster.runtime.ticks import next_tick

PARTITION_SIZE_BYTES_DEFAULT: Final = 1 * MIB
STRICT_RECORD_BYTES_MAX: Final = 15 * MIB
"""A typed record with headers counts as larger than its batch."""
WAKEUPS_PER_S: Final = 5_000
"""The rate at which waiting fetches are woken in bulk, so that other work is not starved."""
FOLLOWER_RECHECK_MS: Final = 500
"""How often a fetch that waits at a follower checks that the follower may still serve it."""
ISOLATED_WAIT_MS: Final = 1_000
"""How long a fetch waits on a broker that may have been fenced, and how often waiting fetches check for that."""
LOAD_RECHECK_MS: Final = 100
"""How often a fetch that waits for the object store asks again, in case its load had to wait for memory."""
LOAD_WAIT_MS: Final = 3_000
"""How long a fetch without a wait time waits for the object store, if it has no other records."""


class FetchPartition(NamedTuple):
    """The request for one partition."""

    topic: str
    partition: int
    fetch_offset: int
    topic_id: bytes = b""
    """If empty, the topic is identified by its name alone."""
    leader_epoch: int | None = None
    """The current leader epoch as the client knows it. None skips the check."""
    last_fetched_epoch: int | None = None
    """The leader epoch of the last record that the client has read, to detect truncation."""
    size_bytes_max: int = 0
    """0 selects `PARTITION_SIZE_BYTES_DEFAULT`."""
    is_committed_only: bool = False
    """Whether the isolation level is `read_committed`."""
    client: ClientLocation | None = None
    """Set if the client can read from a follower in its rack."""


@dataclass(slots=True)
class FetchedPartition:
    """The result for one partition."""

    topic: str
    partition: int
    next_offset: int = 0
    """The fetch offset of the next request."""
    high_watermark: int = 0
    last_stable_offset: int = 0
    log_start_offset: int = 0
    batches: bytes = b""
    """Whole batches; the first may begin before the offset that was asked for."""
    records: Sequence[DecodedRecord] = ()
    """Set instead of `batches` if the client has requested decoded records."""
    aborted: Sequence[AbortedTransaction] = ()
    """The aborted transactions whose records the client must skip in `batches`."""
    diverging_epoch: EpochEnd | None = None
    """The last epoch that the consumer's history shares with the leader's log, and its end offset."""
    error: LogClusterError | None = None
    preferred_read_replica: int | None = None
    """The follower from which the client should read instead. There are no records then."""
    topic_id: bytes = b""
    leader_epoch: int | None = None
    """The leader epoch of the replica that served the read."""

    @property
    def is_redirected(self) -> bool:
        """Whether the client must continue at another offset or another broker."""
        return self.diverging_epoch is not None or self.preferred_read_replica is not None


Part = TypeVar("Part")
Write = Callable[[FetchedPartition], Awaitable[tuple[Part, int]]]
"""Encodes the result of one partition, and returns it with its encoded size."""


class FetchHandler:
    """Serves fetch requests.

    Args:
        turns: the budget that all long-running work on this event loop shares.
        follower_reads: without it, only leaders serve.
        may_be_fenced: see `BrokerLifecycle.may_be_fenced`.
        buffers: counts the records of responses while they are being read.
    """

    def __init__(
        self,
        partitions: PartitionFinder,
        *,
        clock: Clock,
        disk: DiskExecutor,
        turns: LoopBudget | None = None,
        access: Access,
        follower_reads: FollowerReads | None = None,
        may_be_fenced: Callable[[], bool] = lambda: False,
        buffers: Pool | None = None,
    ) -> None:
        self._buffers = buffers
        self._may_be_fenced = may_be_fenced
        self._is_fencing_check_scheduled = False
        self.follower_reads = follower_reads
        self._partitions = partitions
        self._access = access
        self._turns = turns or LoopBudget()
        self._unpacker = Unpacker(disk=disk, turns=self._turns)
        self._clock = clock
        self._disk = disk
        self.errors: Counter[str] = Counter()
        """The number of partition errors, by the error's name."""
        self._waiting: dict[asyncio.Future[None], bool] = {}
        """The future of each waiting fetch, which its partitions also hold, and whether the fetch is interruptible."""
        self._interrupt_count = 0
        """The number of calls of `interrupt_waits`."""
        self._is_shutting_down = False

    def end_waits(self) -> None:
        """Complete all waiting fetches, and let no later one wait, because the broker is shutting down."""
        self._is_shutting_down = True
        for woken in self._waiting:
            _wake(woken)

    def interrupt_waits(self) -> None:
        """Complete the waiting fetches that are interruptible, gradually, so that other work is not starved."""
        self._interrupt_count += 1
        _wake_gradually([woken for woken, is_interruptible in self._waiting.items() if is_interruptible])

    def _schedule_fencing_check(self) -> None:
        """Check periodically whether this broker may be fenced. One timer runs for as long as any fetch waits."""
        if not self._is_fencing_check_scheduled:
            self._is_fencing_check_scheduled = True
            loop = asyncio.get_running_loop()
            loop.call_at(next_tick(loop, ISOLATED_WAIT_MS / 1000), self._check_fencing)

    def _check_fencing(self) -> None:
        self._is_fencing_check_scheduled = False
        if self._waiting:
            if self._may_be_fenced():
                _wake_gradually(list(self._waiting))
            self._schedule_fencing_check()

    async def fetch(
        self,
        caller: Caller,
        items: Sequence[FetchPartition],
        write: Write[Part],
        *,
        wait_ms_max: int = 0,
        size_bytes_min: int = 0,
        size_bytes_max: int = 0,
        size_bytes_default: int = ANSWER_SIZE_BYTES_DEFAULT,
        as_records: bool = False,
        is_strict: bool = False,
        is_interruptible: bool = False,
    ) -> list[Part]:
        """Read committed records, and wait up to `wait_ms_max` for `size_bytes_min`. Errors are per partition.

        Args:
            size_bytes_min: respond before the deadline once the partitions have this much in total.
            size_bytes_max: the limit for all partitions together; 0 selects `size_bytes_default`.
            size_bytes_default: the largest response that a client accepts if it specifies no size.
            as_records: return decoded records instead of batches.
            is_strict: the client has lowered `size_bytes_default`, and asks again for a record that exceeds it.
            is_interruptible: whether `interrupt_waits` ends this fetch.

        Returns:
            The encoded partitions in the order of `items`, as many as fit in the response.
        Cancellation: atomic.
        """
        new_budget = partial(
            _ResponseBudget,
            size_bytes_max=size_bytes_max,
            size_bytes_default=size_bytes_default,
            as_records=as_records,
            is_strict=is_strict,
        )
        wait_ms = min(wait_ms_max, DEADLINE_MS_MAX)
        is_immediate = wait_ms <= 0
        if is_immediate:
            budget = new_budget(size_bytes_min)
            parts, _ = await self._read_all(caller, items, budget, write)
            if budget.loading is None or not budget.is_empty:
                self._count_follower_bytes(budget)
                return parts
            wait_ms, size_bytes_min = LOAD_WAIT_MS, 1  # the only records are in the object store
        began_ms = self._clock.monotonic_ms()
        deadline_ms = began_ms + wait_ms
        interrupt_count = self._interrupt_count
        refuses_idle = False
        loop = asyncio.get_running_loop()
        while True:
            woken: asyncio.Future[None] = loop.create_future()
            watched: list[Partition] = []
            timer: asyncio.TimerHandle | None = None
            try:
                await self._register_reader(items, woken, watched)
                budget = new_budget(size_bytes_min)
                # A client that does not wait would take an empty response for the end of the partition, so fail.
                budget.may_load = not is_immediate or self._clock.monotonic_ms() < deadline_ms
                budget.refuses_idle = refuses_idle
                parts, is_complete = await self._read_all(caller, items, budget, write)
                remaining_ms = deadline_ms - self._clock.monotonic_ms()
                if budget.is_empty and not (is_immediate or refuses_idle) and self._may_be_fenced():
                    # Wait before failing, because some clients repeat a failed fetch without a pause.
                    remaining_ms = min(remaining_ms, began_ms + ISOLATED_WAIT_MS - self._clock.monotonic_ms())
                    if refuses_idle := remaining_ms <= 0:
                        continue
                has_expired = remaining_ms <= 0 and not (is_immediate and budget.may_load)
                is_interrupted = is_interruptible and self._interrupt_count != interrupt_count
                if is_complete or has_expired or is_interrupted or self._is_shutting_down:
                    self._count_follower_bytes(budget)
                    return parts
                if budget.has_follower:
                    remaining_ms = min(remaining_ms, FOLLOWER_RECHECK_MS)
                if budget.loading is not None:
                    budget.loading.wake_on_load(woken)
                    remaining_ms = min(remaining_ms, LOAD_RECHECK_MS)
                timer = loop.call_later(remaining_ms / 1000, _wake, woken)
                self._waiting[woken] = is_interruptible
                self._schedule_fencing_check()
                await woken
            finally:
                self._waiting.pop(woken, None)
                if timer is not None:
                    timer.cancel()
                for partition in watched:
                    partition.replica.readers.pop(woken, None)
                    partition.replica.stable_readers.pop(woken, None)

    def describe(self, caller: Caller, item: FetchPartition) -> FetchedPartition:
        """Return the offsets or the error of a partition, without reading records."""
        try:
            self._access.check(caller, Operation.READ_TOPIC, item.topic)
            partition = find_partition(self._partitions, item)
            self._require_role(partition, item)
            return _empty_result(partition, item)
        except LogClusterError as error:
            return self._error_result(item, error)

    def _count_follower_bytes(self, budget: _ResponseBudget) -> None:
        if budget.follower_size_bytes and self.follower_reads is not None:
            self.follower_reads.served_size_bytes += budget.follower_size_bytes

    def _require_role(self, partition: Partition, item: FetchPartition) -> Leadership | Following:
        """Return the role in which this broker serves the request.

        Raises: as `Partition.require_leader`. Every client returns to the leader after `NotLeaderOrFollower`.
        """
        if item.client is not None and self.follower_reads is not None:
            role = partition.role
            if isinstance(role, Following) and self.follower_reads.may_serve(role, item.client, item.leader_epoch):
                return role
        return partition.require_leader(item.leader_epoch)

    async def _register_reader(
        self, items: Sequence[FetchPartition], woken: asyncio.Future[None], watched: list[Partition]
    ) -> None:
        """Register `woken` with each partition, which completes it when more records become readable."""
        for index, item in enumerate(items, 1):
            if not index % PARTITIONS_PER_TURN:
                await self._turns.next()
            try:
                partition = find_partition(self._partitions, item)
            except LogClusterError:
                continue  # the read reports the error
            replica = partition.replica
            (replica.stable_readers if item.is_committed_only else replica.readers)[woken] = None
            watched.append(partition)

    async def _read_all(
        self, caller: Caller, items: Sequence[FetchPartition], budget: _ResponseBudget, write: Write[Part]
    ) -> tuple[list[Part], bool]:
        """Read every partition within the budget. Also return whether to respond now, without waiting for more."""
        if not caller.is_node:
            budget.buffers, budget.user = self._buffers, caller.principal
        try:
            return await self._read_each(caller, items, budget, write)
        finally:
            if budget.held_bytes:
                # The response reaches its socket at the end of this turn, and is counted there.
                asyncio.get_running_loop().call_soon(budget.hold, -budget.held_bytes)

    async def _read_each(
        self, caller: Caller, items: Sequence[FetchPartition], budget: _ResponseBudget, write: Write[Part]
    ) -> tuple[list[Part], bool]:
        parts: list[Part] = []
        essential_parts: list[Part] = []
        """The parts with progress, an error or a redirect. The others are left out if they do not fit."""
        idle_size_bytes = data_size_bytes = 0
        is_complete = False
        for index, item in enumerate(items, 1):
            if not index % PARTITIONS_PER_TURN:
                await self._turns.next()
            try:
                self._access.check(caller, Operation.READ_TOPIC, item.topic)
                fetched, size_bytes = await self._read_partition(item, budget)
            except NoRoomLeft:
                budget.remaining_bytes = 0
            except LogClusterError as error:
                is_expected = isinstance(error, MessageTooLarge) and budget.is_strict
                fetched, size_bytes = self._error_result(item, error, is_counted=not is_expected), 0
                is_complete = True
            if budget.remaining_bytes <= 0:
                is_complete = True
                break
            part, part_size_bytes = await write(fetched)
            parts.append(part)
            is_redirected = fetched.is_redirected
            if fetched.next_offset != item.fetch_offset or fetched.error or is_redirected:
                essential_parts.append(part)
                budget.add_part(part_size_bytes)
            else:
                idle_size_bytes += part_size_bytes
            data_size_bytes += _counted_size_bytes(item, fetched, size_bytes)
            is_complete = is_complete or is_redirected
        if idle_size_bytes > max(budget.remaining_bytes, 0):
            parts = essential_parts
        return parts, is_complete or data_size_bytes >= budget.size_bytes_min

    async def _read_partition(self, item: FetchPartition, budget: _ResponseBudget) -> tuple[FetchedPartition, int]:
        """Return the result of one partition, and the size of its records.

        Raises:
            NoRoomLeft: the records do not fit, and are left for the next fetch.
            MessageTooLarge: the first batch or record exceeds the largest response that this client accepts.
        """
        partition = find_partition(self._partitions, item)
        role = self._require_role(partition, item)
        fetched = _empty_result(partition, item)
        if isinstance(role, Following):
            return fetched, await self._read_as_follower(partition, role, item, fetched, budget)
        if item.last_fetched_epoch is not None:
            fetched.diverging_epoch = _find_divergence(partition, role, item, item.last_fetched_epoch)
            if fetched.diverging_epoch is not None:
                probe("fetch.diverging_epoch_found")
                return fetched, 0
        if item.client is not None and self.follower_reads is not None:
            fetched.preferred_read_replica = self.follower_reads.redirect(role, item.client, item.fetch_offset)
            if fetched.preferred_read_replica is not None:
                self.follower_reads.redirect_count += 1
                return fetched, 0
        if budget.refuses_idle and item.fetch_offset >= _end_offset(item, fetched):
            refuse_idle_reader(role)
        return fetched, await self._read_records(partition, item, fetched, budget)

    async def _read_as_follower(
        self,
        partition: Partition,
        following: Following,
        item: FetchPartition,
        fetched: FetchedPartition,
        budget: _ResponseBudget,
    ) -> int:
        """Check that this follower has the consumer's position, and then read like `_read_records`.

        Raises:
            OffsetNotAvailable: this log does not have the position. The leader's log may have it.
        """
        # ablation follower-reads-below-high-watermark: first fetched.high_watermark = partition.log.log_end_offset
        log, last_epoch = partition.log, item.last_fetched_epoch
        if remote_source(partition.replica, item.fetch_offset) is not None:
            following.report_range()
            raise _not_available(item)  # only the leader knows which objects are current
        if last_epoch is not None and (
            last_epoch > following.leader_epoch
            or log.leader_epochs.divergence(
                last_epoch=last_epoch, position=item.fetch_offset, log_end_offset=log.log_end_offset
            )
        ):
            raise _not_available(item)
        try:
            size_bytes = await self._read_records(partition, item, fetched, budget)
        except OffsetOutOfRange:
            following.report_range()
            raise _not_available(item) from None
        if size_bytes:
            probe("fetch.served_by_follower")
        budget.has_follower = True
        budget.follower_size_bytes += size_bytes
        return size_bytes

    async def _read_records(
        self, partition: Partition, item: FetchPartition, fetched: FetchedPartition, budget: _ResponseBudget
    ) -> int:
        """Add records to `fetched`, and return their size. Raises like `_read_partition`."""
        role = partition.role
        replica, offset, is_committed_only = partition.replica, item.fetch_offset, item.is_committed_only
        size_bytes_max = min(item.size_bytes_max or PARTITION_SIZE_BYTES_DEFAULT, budget.remaining_bytes)
        # ablation reads-below-high-watermark: replica.log.log_end_offset
        end_offset = fetched.last_stable_offset if is_committed_only else fetched.high_watermark
        if (
            offset < end_offset
            and budget.buffers is not None
            and is_behind(budget.buffers, budget.user, budget.held_bytes)
        ):
            if not budget.is_empty:
                raise NoRoomLeft
            size_bytes_max = min(size_bytes_max, SMALL_SIZE_BYTES)
        found = read_cached(
            replica, offset, size_bytes_max=size_bytes_max, end_offset=end_offset, finds_aborted=is_committed_only
        )
        if found is None and offset >= replica.log.log_start_offset:
            budget.hold(size_bytes_max)
            found = await read_local(
                replica,
                offset,
                self._disk,
                size_bytes_max=size_bytes_max,
                end_offset=end_offset,
                finds_aborted=is_committed_only,
            )
            budget.hold(-size_bytes_max)
        if partition.role is not role:
            probe("fetch.leader_changed_while_reading")
            raise NotLeaderOrFollower(leader_id=partition.leader_id, leader_epoch=partition.leader_epoch)
        if found is None:
            budget.wait_for_load(replica.remote_reads)
            return 0
        read, fetched.aborted = found
        if not read.data:
            return 0
        if len(read.data) > SMALL_SIZE_BYTES:
            budget.hold(len(read.data))
        if budget.as_records:
            space = ResponseSpace(size_bytes_max, budget.first_size_bytes_max, budget.first_size_bytes_max)
            if not budget.is_empty:
                space = space._replace(rest_size_bytes=budget.remaining_bytes)
            unpacked = await self._unpacker.unpack(read.data, item.fetch_offset, space, aborted=fetched.aborted)
            fetched.aborted = ()
            fetched.records, fetched.next_offset, size_bytes = unpacked
            return size_bytes
        size_bytes = len(read.data)
        if size_bytes > budget.first_size_bytes_max:
            raise MessageTooLarge(
                f"the batch at offset {item.fetch_offset} has {size_bytes} bytes, which exceeds the response size "
                "limit",
                hint=f"raise the client's message size limit, and set max_bytes to at least {size_bytes}",
                size_bytes=size_bytes,
            )
        if size_bytes > budget.remaining_bytes and not budget.is_empty:
            raise NoRoomLeft
        fetched.batches = read.data
        fetched.next_offset = read.next_offset
        return size_bytes

    def _error_result(
        self, item: FetchPartition, error: LogClusterError, *, is_counted: bool = True
    ) -> FetchedPartition:
        if is_counted:
            self.errors[type(error).__name__] += 1
        result = FetchedPartition(item.topic, item.partition, item.fetch_offset, error=error)
        if isinstance(error, OffsetOutOfRange):
            result.log_start_offset = self._partitions.partition(item.topic, item.partition).replica.start_offset
        return result


def _empty_result(partition: Partition, item: FetchPartition) -> FetchedPartition:
    """Return a result with the partition's offsets and no records."""
    return FetchedPartition(
        topic=item.topic,
        partition=item.partition,
        next_offset=item.fetch_offset,
        high_watermark=partition.high_watermark,
        # ablation last-stable-offset: partition.high_watermark
        last_stable_offset=partition.replica.last_stable_offset,
        log_start_offset=partition.replica.start_offset,
        topic_id=partition.topic_id,
        leader_epoch=partition.leader_epoch,
    )


def _end_offset(item: FetchPartition, fetched: FetchedPartition) -> int:
    return fetched.last_stable_offset if item.is_committed_only else fetched.high_watermark


def _counted_size_bytes(item: FetchPartition, fetched: FetchedPartition, size_bytes: int) -> int:
    """What a partition contributes to the minimum size of a response.

    A read that stopped before the end counts as full, even if its records were all aborted: waiting cannot add to it.
    """
    if item.fetch_offset < fetched.next_offset < _end_offset(item, fetched):
        return max(size_bytes, item.size_bytes_max or PARTITION_SIZE_BYTES_DEFAULT)
    return size_bytes


def _not_available(item: FetchPartition) -> OffsetNotAvailable:
    probe("fetch.follower_lacks_position")
    return OffsetNotAvailable(
        f"this follower cannot serve offset {item.fetch_offset}",
        hint="fetch from the leader",
        topic=item.topic,
        partition=item.partition,
    )


def _find_divergence(
    partition: Partition, leadership: Leadership, item: FetchPartition, last_fetched_epoch: int
) -> EpochEnd | None:
    """Find where the reader's history diverges from the log; None if it does not.

    Raises:
        UnknownLeaderEpoch: the reader has fetched from a later leader.
    """
    # ablation deposed-leader-judges-nobody: False
    if last_fetched_epoch > leadership.leader_epoch:
        # This leader has been replaced, so the end of its log says nothing about the reader's records.
        probe("fetch.reader_of_later_epoch")
        raise UnknownLeaderEpoch(
            topic=item.topic,
            partition=item.partition,
            leader_id=partition.leader_id,
            leader_epoch=leadership.leader_epoch,
        )
    log = partition.log
    return log.leader_epochs.divergence(
        last_epoch=last_fetched_epoch, position=item.fetch_offset, log_end_offset=log.log_end_offset
    )


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _wake_gradually(futures: Sequence[asyncio.Future[None]]) -> None:
    loop = asyncio.get_running_loop()
    for index, future in enumerate(futures):
        loop.call_later(index / WAKEUPS_PER_S, _wake, future)


class _ResponseBudget:
    """The remaining size of a response, including its envelope.

    Only the first item may exceed the requested size, so that the client makes progress, and nothing may exceed the
    limit of the client's transport. Responses with typed records are smaller, because their last encoding step cannot
    be split.
    """

    __slots__ = (
        "as_records",
        "buffers",
        "first_size_bytes_max",
        "follower_size_bytes",
        "has_follower",
        "held_bytes",
        "is_empty",
        "is_strict",
        "loading",
        "may_load",
        "refuses_idle",
        "remaining_bytes",
        "size_bytes_min",
        "user",
    )

    def __init__(
        self,
        size_bytes_min: int,
        *,
        size_bytes_max: int,
        size_bytes_default: int,
        as_records: bool,
        is_strict: bool,
    ) -> None:
        self.remaining_bytes = min(size_bytes_max or size_bytes_default, FETCH_SIZE_BYTES_MAX)
        self.first_size_bytes_max = max(self.remaining_bytes, size_bytes_default)
        self.size_bytes_min = max(1, size_bytes_min)
        self.as_records = as_records
        self.is_strict = is_strict
        self.is_empty = True
        self.has_follower = False
        """Whether any partition was read as a follower."""
        self.follower_size_bytes = 0
        self.loading: RemoteReads | None = None
        """Set if the records of any partition are being loaded from the object store."""
        self.may_load = True
        """Whether the fetch may still wait for the object store."""
        self.buffers: Pool | None = None
        self.user, self.held_bytes = "", 0
        self.refuses_idle = False
        """Whether partitions without new records fail, because this broker may no longer lead them."""
        if as_records:
            self.remaining_bytes = min(self.remaining_bytes, ANSWER_SIZE_BYTES_DEFAULT)
            record_bytes_max = STRICT_RECORD_BYTES_MAX if is_strict else BATCH_SIZE_BYTES_MAX
            self.first_size_bytes_max = min(self.first_size_bytes_max, record_bytes_max)

    def hold(self, size_bytes: int) -> None:
        """Charge bytes to the user's share of the buffer pool. A negative size releases them."""
        if self.buffers is not None:
            self.held_bytes += size_bytes
            self.buffers.add(self.user, size_bytes)

    def wait_for_load(self, remote_reads: RemoteReads | None) -> None:
        if not self.may_load:
            raise RemoteStorageUnavailable(f"the object store has not responded for {LOAD_WAIT_MS} ms")
        self.loading = remote_reads

    def add_part(self, size_bytes: int) -> None:
        """Account for a partition that has been added to the response."""
        self.remaining_bytes -= size_bytes
        self.is_empty = False
