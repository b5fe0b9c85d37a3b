"""Appends only the records whose message IDs a partition has not stored within `message.deduplication.ms`.

The log is the only stored state. A leader reads the recent IDs from it before its first such append, including those
of records that are not committed yet. The check and the append then happen in one turn of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.reads import find_recent, read_batches
from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests.batch_keys import keyless_record
from logcluster.broker.requests.partitions import PartitionFinder, find_partition
from logcluster.broker.requests.pools import Pools
from logcluster.core.queues.message_ids import ID_SIZE_BYTES, MessageIds, digest_of
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import (
    InvalidRecord,
    LogClusterError,
    NotLeaderOrFollower,
    OffsetOutOfRange,
    Overloaded,
)
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import MESSAGE_ID_SIZE_BYTES_MAX, MIB
from logcluster.record.batch import decode_records, iterate_headers, validate_batch
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.record.steps import DecodedRecord
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Signal, resolve
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb

PARTITION_IDS_MAX: Final = 1_000_000
READ_SIZE_BYTES: Final = MIB // 4
SWEEP_INTERVAL_MS: Final = 5_000
_HEADER_NAME: Final = MESSAGE_ID_HEADER.encode()
_RECORD_COST: Final = 10


class _Decoder:
    """Takes one read at a time: all partitions of a failed broker load at once, and decoded records are large."""

    def __init__(self, disk: DiskExecutor, turns: LoopBudget) -> None:
        self._disk, self._turns, self._lock = disk, turns, asyncio.Lock()

    async def visit(self, data: bytes, visitor: Callable[[DecodedRecord], None]) -> None:
        async with self._lock:
            for record in await self._disk.run(partial(_records_in, data)):
                await self._turns.begin(_RECORD_COST)
                visitor(record)


class RecentIds:
    """The message IDs of one partition. It is a `StateMachine`, so it ends with the leadership."""

    def __init__(self, leadership: Leadership, everywhere: dict[Leadership, RecentIds], pool: Pool) -> None:
        self.account = pool.account()
        self.ids = MessageIds()
        self.is_loading = self.is_loaded = False
        self.failure: LogClusterError | None = None
        self.changed = Signal()
        self._leadership = leadership
        self._everywhere = everywhere
        everywhere[leadership] = self
        leadership.machines.append(self)

    def on_high_watermark(self, high_watermark: int) -> None:
        """IDs count from their append, not from their commit. Those that a standby copies are read from the log."""
        if self._leadership.replica.config.standby_source:
            self.is_loaded = False

    def end(self, error: LogClusterError) -> None:
        """The next leader reads the IDs again."""
        del self._everywhere[self._leadership]
        self.account.close()
        self.ids = MessageIds()
        self.changed.notify()

    def recount(self) -> None:
        """Charge the pool for exactly the IDs that are remembered now."""
        self.account.close()
        if not self._leadership.is_over:
            self.account = self.account.pool.account()
            for user, size_bytes in self.ids.sizes().items():
                self.account.add(user, size_bytes)

    def forget_old(self) -> None:
        replica = self._leadership.replica
        clock = replica.clock
        self.ids.forget_older(replica.config.message_deduplication_ms, clock.monotonic_ms(), clock.now_ms())

    async def load(self, disk: DiskExecutor, decoder: _Decoder, user: str) -> None:
        """Read the IDs of the window from the log, at this user's expense. After a failure, it can be repeated."""
        replica, self.ids = self._leadership.replica, MessageIds()
        end_offset, wall_ms = replica.log.log_end_offset, replica.clock.now_ms()
        try:
            since_ms = max(0, wall_ms - replica.config.message_deduplication_ms)
            # The age of a record from the future is unknown, and a duplicate is better than a dropped message.
            until_ms = stamp_ms(replica.clock) + replica.config.message_deduplication_ms

            def remember(record: DecodedRecord) -> None:
                timestamp_ms = max(0, record.timestamp)
                if since_ms <= timestamp_ms <= until_ms and (digest := _digest(record)) is not None:
                    self.ids.add(digest, record.offset, min(timestamp_ms, wall_ms), user)

            # ablation sqs-message-ids-rebuilt: end_offset
            offset = await find_recent(replica, since_ms, disk, end_offset=end_offset)
            while (offset := max(offset, replica.start_offset)) < end_offset and not self._leadership.is_over:
                data, offset = await _read(replica, offset, end_offset, disk)
                await decoder.visit(data, remember)
                self.recount()
                if (pool := self.account.pool).held_by(user) > 2 * pool.share_bytes:
                    # Any producer can write the header, so the log may have far more IDs than a leader would accept.
                    raise _too_many(f"`{pool.limit}` has no room for the message IDs")
            self.ids.mark(end_offset, replica.clock.monotonic_ms())
            self.is_loaded = True
        except LogClusterError as error:
            self.failure = error.with_traceback(None)
        finally:
            self.is_loading = False
            self.changed.notify()


class Deduplication:
    """De-duplicates the appends to the partitions that this broker leads."""

    def __init__(
        self, partitions: PartitionFinder, *, disk: DiskExecutor, scope: TaskScope, pools: Pools, turns: LoopBudget
    ) -> None:
        self._pools, self._pool = pools, pools["message_ids"]
        self._partitions = partitions
        self._disk, self._decoder = disk, _Decoder(disk, turns)
        self._scope = scope
        self._recent: dict[Leadership, RecentIds] = {}
        self._sweep_timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()

    async def append(self, request: pb.AppendUniqueRequest, timeout_ms: int) -> pb.AppendUniqueResponse:
        """Append the new records, and return when they and the originals of the others are committed.

        Raises:
            Overloaded: too many IDs are remembered.
            LogClusterError: as `Leadership.append`. Earlier records of the request may have been appended.
        Cancellation: the records may have been appended.
        """
        leadership = find_partition(self._partitions, request.partition).require_leader()
        leadership.replica.check_writable()  # IDs that were loaded now would lack those that the standby copies later
        deadline_ms = leadership.replica.clock.monotonic_ms() + timeout_ms
        records = decode_records(request.batch)
        digests = [_digest(record) for record in records]
        if None in digests:
            raise InvalidRecord(f"every record needs a message ID of 1 to {MESSAGE_ID_SIZE_BYTES_MAX} bytes")
        user = request.partition.user
        recent = await self._loaded(leadership, user, timeout_ms)
        recent.forget_old()
        new: dict[bytes, DecodedRecord] = {}
        response = pb.AppendUniqueResponse()
        for digest, record in zip(filter(None, digests), records, strict=True):
            is_duplicate = digest in new or recent.ids.find(digest) is not None
            response.are_duplicates.append(is_duplicate)
            if not is_duplicate:
                new[digest] = record
        if new:
            self._check_room(recent, user, len(new))
            size_bytes = recent.ids.size_of(user)
            _append(leadership, recent.ids, new, user)
            recent.account.add(user, recent.ids.size_of(user) - size_bytes)
        for offset, timestamp_ms in filter(None, map(recent.ids.find, filter(None, digests))):
            response.offsets.append(offset)
            response.timestamps_ms.append(timestamp_ms)
        committed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if leadership.when_committed(max(response.offsets) + 1, deadline_ms, partial(resolve, committed)):
            # ablation sqs-duplicate-awaits-original: new and await committed
            await committed
        return response

    async def _loaded(self, leadership: Leadership, user: str, timeout_ms: int) -> RecentIds:
        recent = self._recent.get(leadership) or RecentIds(leadership, self._recent, self._pool)
        self._sweep_later()
        if not recent.is_loaded:
            if not recent.is_loading:
                self._check_room(recent, user, 1)
                recent.is_loading, recent.failure = True, None
                self._scope.spawn(recent.load(self._disk, self._decoder, user), name="message-ids")
            await recent.changed.wait(timeout_ms)
        replica = leadership.replica
        if leadership.is_over:
            raise NotLeaderOrFollower("the leader has changed", topic=replica.topic, partition=replica.index)
        if not recent.is_loaded:
            raise recent.failure or Overloaded("the partition's leader is still reading the recent message IDs")
        return recent

    def _check_room(self, recent: RecentIds, user: str, count: int) -> None:
        if len(recent.ids) + count > PARTITION_IDS_MAX:
            self._pools.report("partition_message_ids", user)
            raise _too_many(f"the partition has reached its limit of {PARTITION_IDS_MAX:,} message IDs")
        if not self._pool.fits(user, count * ID_SIZE_BYTES):
            self._pools.report(self._pool.limit, user)
            raise _too_many(f"the user's share of `{self._pool.limit}` has no room for more message IDs")

    def _sweep(self) -> None:
        for recent in self._recent.values():
            recent.forget_old()
            recent.recount()
        self._sweep_timer = None
        if any(recent.ids or recent.is_loading for recent in self._recent.values()):
            self._sweep_later()

    def _sweep_later(self) -> None:
        if self._sweep_timer is None:
            self._sweep_timer = asyncio.get_running_loop().call_later(SWEEP_INTERVAL_MS / 1000, self._sweep)


def _too_many(reason: str) -> Overloaded:
    """IDs expire by themselves, so clients should retry, which they would not after `LimitExceeded`."""
    hint = "send more slowly, use more partitions and brokers, or lower message.deduplication.ms"
    return Overloaded(f"{reason} within the de-duplication window", hint=hint)


def _digest(record: DecodedRecord) -> bytes | None:
    message_id = dict(record.headers).get(MESSAGE_ID_HEADER)
    return digest_of(message_id) if message_id and len(message_id) <= MESSAGE_ID_SIZE_BYTES_MAX else None


def _append(leadership: Leadership, ids: MessageIds, records: dict[bytes, DecodedRecord], user: str) -> None:
    """Append records in as many batches as the topic's size limit requires, and remember their IDs."""
    replica = leadership.replica
    wall_ms, size_bytes_max = stamp_ms(replica.clock), replica.config.max_message_bytes
    if error := leadership.full_queue_error(user):
        raise error
    if replica.config.is_compacted and any(record.key is None for record in records.values()):
        raise keyless_record(replica)
    batches: list[tuple[BatchBuilder, list[bytes]]] = []
    for digest, record in records.items():
        fields = wall_ms, record.key, record.value, record.headers
        if not batches or not batches[-1][0].append(*fields):
            batches.append((BatchBuilder(compression=Compression.NONE, size_bytes_max=size_bytes_max), []))
            batches[-1][0].append(*fields)
        batches[-1][1].append(digest)
    built = [builder.build() for builder, _ in batches]
    headers = [validate_batch(data, size_bytes_max=size_bytes_max) for data in built]
    for data, header, (_, digests) in zip(built, headers, batches, strict=True):
        appended = leadership.append(data, header, acks_all=True)
        for offset, digest in enumerate(digests, appended.base_offset):
            ids.add(digest, offset, max(wall_ms, appended.log_append_time_ms), user)
        ids.mark(replica.log.log_end_offset, replica.clock.monotonic_ms())


async def _read(replica: Replica, offset: int, end_offset: int, disk: DiskExecutor) -> tuple[bytes, int]:
    """Return the batches of one read, and the next offset."""
    try:
        read, _ = await read_batches(replica, offset, disk, size_bytes_max=READ_SIZE_BYTES, end_offset=end_offset)
    except OffsetOutOfRange:
        if offset < replica.start_offset:
            return b"", offset  # deleted in the meantime
        raise
    return read.data, max(read.next_offset, offset + 1)


def _records_in(data: bytes) -> list[DecodedRecord]:
    found = []
    for position, header in iterate_headers(data) if _HEADER_NAME in data else ():
        # Other batches can only have copies of the header, as dead letters do.
        if not header.has_producer and header.codec is Compression.NONE:
            found += decode_records(data[position : position + header.size_bytes])
    return found
