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

On a broker that may have been fenced, a wait that finds no records ends early and fails (`replication.isolation`).

Source: KIP-320 (epochs), KIP-207, KIP-392 (followers).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeVar

from logcluster.broker.queues.bodies import SMALL_SIZE_BYTES, is_behind
from logcluster.broker.replication.follower_reads import FollowerReads
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.isolation import refuse_idle_reader
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.ports import RemoteReads
from logcluster.broker.replication.reads import read_cached, read_local, remote_source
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
ENDED_PER_S: Final = 5_000
"""The rate at which many waits are ended, so that other work gets its turns."""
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
    """Empty: of whichever topic has the name."""
    leader_epoch: int | None = None
    """In which the client believes; None: any."""
    last_fetched_epoch: int | None = None
    """Of the last record read, to notice that the log was cut below it."""
    size_bytes_max: int = 0
    """0: the default."""
    is_committed_only: bool = False
    """Nothing of open and aborted transactions is wanted."""
    client: ClientLocation | None = None
    """Set if the client can read from a follower in its rack."""


@dataclass(slots=True)
class FetchedPartition:
    """The result for one partition."""

    topic: str
    partition: int
    next_offset: int = 0
    """Where to go on."""
    high_watermark: int = 0
    last_stable_offset: int = 0
    log_start_offset: int = 0
    batches: bytes = b""
    """Whole batches; the first may begin before the offset that was asked for."""
    records: Sequence[DecodedRecord] = ()
    """Instead of batches, for who asked for records."""
    aborted: Sequence[AbortedTransaction] = ()
    """Their records are to be left out of the batches."""
    diverging_epoch: EpochEnd | None = None
    """Where the reader's history parts from the leader's."""
    error: LogClusterError | None = None
    preferred_read_replica: int | None = None
    """The follower from which the client should read instead. There are no records then."""
    topic_id: bytes = b""
    leader_epoch: int | None = None
    """Of the replica that was read."""

    @property
    def is_sent_elsewhere(self) -> bool:
        """Whether the client must continue at another offset or another broker."""
        return self.diverging_epoch is not None or self.preferred_read_replica is not None


Part = TypeVar("Part")
Write = Callable[[FetchedPartition], Awaitable[tuple[Part, int]]]
"""Makes a partition's part of the answer, and says how many bytes it takes there."""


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
        self._is_watching_contact = False
        self.follower_reads = follower_reads
        self._partitions = partitions
        self._access = access
        self._turns = turns or LoopBudget()
        self._unpacker = Unpacker(disk=disk, turns=self._turns)
        self._clock = clock
        self._disk = disk
        self.errors: Counter[str] = Counter()
        """Partitions that were refused, by the error's name."""
        self._waiting: dict[asyncio.Future[None], bool] = {}
        """Who waits for records, also known to the partitions it reads; and whether `end_some_waits` is about it."""
        self._ends = 0
        """How often that was called."""
        self._is_ending = False

    def end_waits(self) -> None:
        """The broker shuts down: who waits is answered now, and nobody waits any more."""
        self._is_ending = True
        for woken in self._waiting:
            _wake(woken)

    def end_some_waits(self) -> None:
        """Answer those who wait now and may be sent away, soon; so few at a time that others get their turns."""
        self._ends += 1
        _wake_gradually([woken for woken, may_end in self._waiting.items() if may_end])

    def _watch_contact(self) -> None:
        """One timer serves all waiting fetches, and runs only while there are some."""
        if not self._is_watching_contact:
            self._is_watching_contact = True
            loop = asyncio.get_running_loop()
            loop.call_at(next_tick(loop, ISOLATED_WAIT_MS / 1000), self._check_contact)

    def _check_contact(self) -> None:
        self._is_watching_contact = False
        if self._waiting:
            if self._may_be_fenced():
                _wake_gradually(list(self._waiting))
            self._watch_contact()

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
        may_end: bool = False,
    ) -> list[Part]:
        """Read what is committed, and wait for more if it is little. Errors are per partition.

        Args:
            size_bytes_min: over all partitions, worth an answer before the time is over.
            size_bytes_max: over all partitions; 0: `size_bytes_default`.
            size_bytes_default: the largest answer that a client accepts which names no size.
            as_records: take the records out of their batches.
            is_strict: the client has lowered `size_bytes_default`, and asks again for a record that exceeds it.
            may_end: `end_some_waits` is about this one, too.

        Returns:
            The parts of the answer in the order of `items`, as many as there is room for.
        Cancellation: atomic.
        """
        sizes = size_bytes_min, size_bytes_max, size_bytes_default
        wait_ms = min(wait_ms_max, DEADLINE_MS_MAX)
        is_immediate = wait_ms <= 0
        if is_immediate:
            budget = _Budget(*sizes, as_records=as_records, is_strict=is_strict)
            parts, _ = await self._read_all(caller, items, budget, write)
            if budget.loading is None or not budget.is_untouched:
                self._count(budget)
                return parts
            wait_ms, sizes = LOAD_WAIT_MS, (1, size_bytes_max, size_bytes_default)
        began_ms = self._clock.monotonic_ms()
        deadline_ms = began_ms + wait_ms
        ends = self._ends if may_end else None
        refuses_idle = False
        loop = asyncio.get_running_loop()
        while True:
            woken: asyncio.Future[None] = loop.create_future()
            watched: list[Partition] = []
            timer: asyncio.TimerHandle | None = None
            try:
                await self._watch(items, woken, watched)
                budget = _Budget(*sizes, as_records=as_records, is_strict=is_strict)
                # Such a client would take an empty response for the end of the partition.
                budget.may_load = not is_immediate or self._clock.monotonic_ms() < deadline_ms
                budget.refuses_idle = refuses_idle
                parts, is_complete = await self._read_all(caller, items, budget, write)
                remaining_ms = deadline_ms - self._clock.monotonic_ms()
                if budget.is_untouched and not (is_immediate or refuses_idle) and self._may_be_fenced():
                    # Not at once, because some clients repeat a failed fetch without a pause.
                    remaining_ms = min(remaining_ms, began_ms + ISOLATED_WAIT_MS - self._clock.monotonic_ms())
                    if refuses_idle := remaining_ms <= 0:
                        continue
                is_late = remaining_ms <= 0 and not (is_immediate and budget.may_load)
                if is_complete or is_late or self._is_ending or ends not in {None, self._ends}:
                    self._count(budget)
                    return parts
                if budget.has_follower:
                    remaining_ms = min(remaining_ms, FOLLOWER_RECHECK_MS)
                if budget.loading is not None:
                    budget.loading.wake_on_load(woken)
                    remaining_ms = min(remaining_ms, LOAD_RECHECK_MS)
                timer = loop.call_later(remaining_ms / 1000, _wake, woken)
                self._waiting[woken] = may_end
                self._watch_contact()
                await woken
            finally:
                self._waiting.pop(woken, None)
                if timer is not None:
                    timer.cancel()
                for partition in watched:
                    partition.replica.readers.pop(woken, None)
                    partition.replica.stable_readers.pop(woken, None)

    def look(self, caller: Caller, item: FetchPartition) -> FetchedPartition:
        """What there is to say of a partition without reading it."""
        try:
            self._access.check(caller, Operation.READ_TOPIC, item.topic)
            partition = find_partition(self._partitions, item)
            self._require_role(partition, item)
            return _described(partition, item)
        except LogClusterError as error:
            return self._refusal(item, error)

    def _count(self, budget: _Budget) -> None:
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

    async def _watch(
        self, items: Sequence[FetchPartition], woken: asyncio.Future[None], watched: list[Partition]
    ) -> None:
        for index, item in enumerate(items, 1):
            if not index % PARTITIONS_PER_TURN:
                await self._turns.next()
            try:
                partition = find_partition(self._partitions, item)
            except LogClusterError:
                continue  # the read will say so
            replica = partition.replica
            (replica.stable_readers if item.is_committed_only else replica.readers)[woken] = None
            watched.append(partition)

    async def _read_all(
        self, caller: Caller, items: Sequence[FetchPartition], budget: _Budget, write: Write[Part]
    ) -> tuple[list[Part], bool]:
        """Read every partition within the budget; also says whether that is an answer, or worth waiting for more."""
        if not caller.is_node:
            budget.buffers, budget.user = self._buffers, caller.principal
        try:
            return await self._read_each(caller, items, budget, write)
        finally:
            if budget.held_bytes:
                # The response reaches its socket at the end of this turn, and is counted there.
                asyncio.get_running_loop().call_soon(budget.hold, -budget.held_bytes)

    async def _read_each(
        self, caller: Caller, items: Sequence[FetchPartition], budget: _Budget, write: Write[Part]
    ) -> tuple[list[Part], bool]:
        parts: list[Part] = []
        telling: list[Part] = []
        """Those without which a reader would lose something."""
        quiet_size_bytes = data_size_bytes = 0
        is_complete = False
        for index, item in enumerate(items, 1):
            if not index % PARTITIONS_PER_TURN:
                await self._turns.next()
            try:
                self._access.check(caller, Operation.READ_TOPIC, item.topic)
                fetched, size_bytes = await self._read_within(item, budget)
            except NoRoomLeft:
                budget.room = 0
            except LogClusterError as error:
                is_expected = isinstance(error, MessageTooLarge) and budget.is_strict
                fetched, size_bytes = self._refusal(item, error, is_counted=not is_expected), 0
                is_complete = True
            if budget.room <= 0:
                is_complete = True
                break
            part, part_size_bytes = await write(fetched)
            parts.append(part)
            is_sent_elsewhere = fetched.is_sent_elsewhere
            if fetched.next_offset != item.fetch_offset or fetched.error or is_sent_elsewhere:
                telling.append(part)
                budget.take(part_size_bytes)
            else:
                quiet_size_bytes += part_size_bytes
            data_size_bytes += _counted_size_bytes(item, fetched, size_bytes)
            is_complete = is_complete or is_sent_elsewhere
        if quiet_size_bytes > max(budget.room, 0):
            parts = telling
        return parts, is_complete or data_size_bytes >= budget.size_bytes_min

    async def _read_within(self, item: FetchPartition, budget: _Budget) -> tuple[FetchedPartition, int]:
        """What there is to say of one partition, and the size of the records in it.

        Raises:
            NoRoomLeft: it belongs in the next answer.
            MessageTooLarge: its first batch or record fits no answer to this client.
        """
        partition = find_partition(self._partitions, item)
        role = self._require_role(partition, item)
        fetched = _described(partition, item)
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
        budget: _Budget,
    ) -> int:
        """Read like `_read_records`.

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
        self, partition: Partition, item: FetchPartition, fetched: FetchedPartition, budget: _Budget
    ) -> int:
        """Add records to `fetched`, and return their size. Raises like `_read_within`."""
        role = partition.role
        replica, offset, is_committed_only = partition.replica, item.fetch_offset, item.is_committed_only
        size_bytes_max = min(item.size_bytes_max or PARTITION_SIZE_BYTES_DEFAULT, budget.room)
        # ablation reads-below-high-watermark: replica.log.log_end_offset
        end_offset = fetched.last_stable_offset if is_committed_only else fetched.high_watermark
        if (
            offset < end_offset
            and budget.buffers is not None
            and is_behind(budget.buffers, budget.user, budget.held_bytes)
        ):
            if not budget.is_untouched:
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
        if budget.is_of_records:
            room = ResponseSpace(size_bytes_max, budget.first_size_bytes_max, budget.first_size_bytes_max)
            if not budget.is_untouched:
                room = room._replace(rest_size_bytes=budget.room)
            unpacked = await self._unpacker.unpack(read.data, item.fetch_offset, room, aborted=fetched.aborted)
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
        if size_bytes > budget.room and not budget.is_untouched:
            raise NoRoomLeft
        fetched.batches = read.data
        fetched.next_offset = read.next_offset
        return size_bytes

    def _refusal(self, item: FetchPartition, error: LogClusterError, *, is_counted: bool = True) -> FetchedPartition:
        if is_counted:
            self.errors[type(error).__name__] += 1
        refused = FetchedPartition(item.topic, item.partition, item.fetch_offset, error=error)
        if isinstance(error, OffsetOutOfRange):
            refused.log_start_offset = self._partitions.partition(item.topic, item.partition).replica.start_offset
        return refused


def _described(partition: Partition, item: FetchPartition) -> FetchedPartition:
    """A partition without records."""
    return FetchedPartition(
        item.topic,
        item.partition,
        item.fetch_offset,
        partition.high_watermark,
        # ablation last-stable-offset: partition.high_watermark
        partition.replica.last_stable_offset,
        partition.replica.start_offset,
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
        loop.call_later(index / ENDED_PER_S, _wake, future)


class _Budget:
    """The remaining size of a response, including its envelope.

    Only the first item may exceed the requested size, so that the client makes progress, and nothing may exceed the
    limit of the client's transport. Responses with typed records are smaller, because their last encoding step cannot
    be split.
    """

    __slots__ = (
        "buffers",
        "first_size_bytes_max",
        "follower_size_bytes",
        "has_follower",
        "held_bytes",
        "is_of_records",
        "is_strict",
        "is_untouched",
        "loading",
        "may_load",
        "refuses_idle",
        "room",
        "size_bytes_min",
        "user",
    )

    def __init__(
        self,
        size_bytes_min: int,
        size_bytes_max: int,
        size_bytes_default: int,
        *,
        as_records: bool,
        is_strict: bool = False,
    ) -> None:
        self.room = min(size_bytes_max or size_bytes_default, FETCH_SIZE_BYTES_MAX)
        self.first_size_bytes_max = max(self.room, size_bytes_default)
        self.size_bytes_min = max(1, size_bytes_min)
        self.is_of_records = as_records
        self.is_strict = is_strict
        self.is_untouched = True
        self.has_follower = False
        """Whether any partition was read as a follower."""
        self.follower_size_bytes = 0
        self.loading: RemoteReads | None = None
        """Set if the records of any partition are being loaded from the object store."""
        self.may_load = True
        self.buffers: Pool | None = None
        self.user, self.held_bytes = "", 0
        self.refuses_idle = False
        """Whether partitions without new records fail, because this broker may no longer lead them."""
        if as_records:
            self.room = min(self.room, ANSWER_SIZE_BYTES_DEFAULT)
            record_bytes_max = STRICT_RECORD_BYTES_MAX if is_strict else BATCH_SIZE_BYTES_MAX
            self.first_size_bytes_max = min(self.first_size_bytes_max, record_bytes_max)

    def hold(self, size_bytes: int) -> None:
        if self.buffers is not None:
            self.held_bytes += size_bytes
            self.buffers.add(self.user, size_bytes)

    def wait_for_load(self, remote_reads: RemoteReads | None) -> None:
        if not self.may_load:
            raise RemoteStorageUnavailable(f"the object store has not responded for {LOAD_WAIT_MS} ms")
        self.loading = remote_reads

    def take(self, size_bytes: int) -> None:
        """An answer of this size is told."""
        self.room -= size_bytes
        self.is_untouched = False
