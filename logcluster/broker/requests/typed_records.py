"""Typed records, for clients without a batch codec: packs them into a batch and unpacks them, in steps.

Invariants: unpacked records fit in the given space, and a reader always makes progress: a response may end within
a batch, and the next fetch continues there. Only a record that is larger than the whole space causes an error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from logcluster.model.errors import MessageTooLarge
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB, MIB
from logcluster.model.probes import probe
from logcluster.model.steps import STEP_COST_MAX, Steps
from logcluster.record.batch import BatchHeader, iterate_headers
from logcluster.record.builder import BatchBuilder
from logcluster.record.committed import AbortedFilter
from logcluster.record.steps import (
    READER_ERRORS,
    BatchRecords,
    DecodedRecord,
    Window,
    decompression_cost,
    raise_corrupt,
)
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget

RECORD_COST: Final = 6
"""Of turning a record from one form into the other, in looks at a record; a header takes half of it."""
HEADER_COST: Final = 3

ENVELOPE_SIZE_BYTES: Final = 128
"""What a record counts besides its contents: more than its fields take, so that tiny ones are bounded in number."""
_HEADER_ENVELOPE_SIZE_BYTES: Final = 24
_UTF8_SIZE_BYTES_MAX: Final = 4
_DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX: Final = 1 * MIB
_LARGE_AT_ONCE_MAX: Final = 2


class NewRecord(NamedTuple):
    """A record to be written."""

    timestamp_ms: int | None
    """None: when it arrives."""
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]


class SizeOfRecords(NamedTuple):
    """The size of a list of records."""

    size_bytes: int
    is_small: bool
    """Whether they may be packed at once. If not, the size may be an estimate."""


class ProducerSequence(NamedTuple):
    """The fields that make a batch idempotent."""

    producer_id: int
    producer_epoch: int
    base_sequence: int


NO_PRODUCER: Final = ProducerSequence(-1, -1, -1)


class NewRecords(Protocol):
    """Records of one request, read once and as late as possible: there may be very many."""

    def producer(self) -> ProducerSequence:
        """Raises InvalidRecord."""
        ...

    def measure(self) -> SizeOfRecords: ...
    def __iter__(self) -> Iterator[NewRecord]:
        """Raises InvalidRecord."""
        ...


def fill_in_steps(builder: BatchBuilder, records: Iterable[NewRecord], *, now_ms: int) -> Steps[None]:
    """Put records into a batch, and yield after each step what it cost; the last step is told as well.

    Raises:
        MessageTooLarge, InvalidRecord, InvalidTimestamp: see `BatchBuilder.append`.
    """
    cost = 0
    for timestamp_ms, key, value, headers in records:
        if not builder.append(now_ms if timestamp_ms is None else timestamp_ms, key, value, headers):
            raise MessageTooLarge("the records do not fit into one batch", record_count=builder.record_count)
        cost += RECORD_COST + HEADER_COST * len(headers) + len(value or b"") // KIB
        if cost >= STEP_COST_MAX:
            yield cost
            cost = 0
    yield cost


async def end_step(turns: LoopBudget, cost: int) -> None:
    """Let others have their turn after a step of that cost."""
    probe("fetch.unpacked_in_steps")
    turns.spend(cost)
    # ablation unpack-in-steps: skip
    await turns.next()


class ResponseSpace(NamedTuple):
    """The space that one partition may use in a response."""

    size_bytes: int
    """For all records; a first one may be larger."""
    rest_size_bytes: int
    """What is left in this answer, for the first record."""
    record_size_bytes_max: int
    """What would be left if the answer were empty."""


class NoRoomLeft(Exception):
    """The first record of a partition does not fit after the records of earlier partitions."""


class Unpacked(NamedTuple):
    """Records of one partition."""

    records: list[DecodedRecord]
    next_offset: int
    """Where to go on."""
    size_bytes: int
    """What they count in an answer."""


class Unpacker:
    """Decodes records from stored batches, one step per turn of the event loop."""

    def __init__(self, *, disk: DiskExecutor, turns: LoopBudget) -> None:
        self._disk = disk
        self._turns = turns
        self._large = asyncio.Semaphore(_LARGE_AT_ONCE_MAX)

    async def unpack(
        self, data: bytes, offset: int, room: ResponseSpace, *, aborted: Sequence[tuple[int, int]] = ()
    ) -> Unpacked:
        """The records of `data` from an offset on, as far as there is room, without what the system wrote for itself.

        Args:
            aborted: transactions whose records are left out, too: see `AbortedFilter`.

        Raises:
            NoRoomLeft: there is no room for the first record in this answer.
            MessageTooLarge: there is none in any.
            CorruptMessage, InvalidRecord: a batch is not what a broker accepts.
        """
        filling = _Filling(offset, room)
        left_out = AbortedFilter(aborted)
        for position, header in iterate_headers(data):
            if (
                not left_out.hides(header, data, position)
                and header.record_count
                and header.next_offset > filling.next_offset
            ):
                if self._turns.is_full:
                    await self._turns.next()
                if not await self._unpack_batch(data[position : position + header.size_bytes], header, filling):
                    break
            filling.next_offset = max(filling.next_offset, header.next_offset)
        return Unpacked(filling.records, filling.next_offset, filling.size_bytes)

    async def _unpack_batch(self, batch: bytes, header: BatchHeader, filling: _Filling) -> bool:
        """Returns whether there was room for all."""
        try:
            records = BatchRecords(batch, header, size_bytes_max=_DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX)
        except MessageTooLarge:
            # Some codecs notice only when they have decompressed that much.
            self._turns.spend(decompression_cost(header.codec, _DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX))
            async with self._large:
                return await self._fill(await self._disk.run(lambda: BatchRecords(batch, header)), filling)
        self._turns.spend(decompression_cost(header.codec, records.size_bytes))
        return await self._fill(records, filling)

    async def _fill(self, records: BatchRecords, filling: _Filling) -> bool:
        header = records.header
        # Compaction leaves gaps; without any, what was read before can be passed over unread.
        is_dense = header.record_count == header.last_offset_delta + 1
        offset = header.base_offset
        cost = 0
        if self._turns.is_full:
            await self._turns.next()
        while (window := records.next_window()) is not None:
            offset += window.record_count
            cost += window.record_count // 2
            if not is_dense or offset > filling.next_offset:
                for spent in filling.take(records, window):
                    cost += spent
                    if cost >= STEP_COST_MAX:
                        await end_step(self._turns, cost)
                        cost = 0
                if filling.is_full:
                    break
            elif cost >= STEP_COST_MAX:
                await end_step(self._turns, cost)
                cost = 0
        self._turns.spend(cost)
        return not filling.is_full


class _Filling:
    """The part of a response that is being built for one partition."""

    __slots__ = ("_room", "is_full", "next_offset", "records", "size_bytes")

    def __init__(self, offset: int, room: ResponseSpace) -> None:
        self.records: list[DecodedRecord] = []
        self.next_offset = offset
        self.size_bytes = 0
        self.is_full = False
        self._room = room

    def take(self, records: BatchRecords, window: Window) -> Steps[None]:
        """Add the records of a window, and yield the cost of each; sets `is_full` when one has no room."""
        if window.is_long_record:
            records.look_at(window)  # how many headers it has
            if not self._has_room(window.end - window.start):
                return
        try:
            for record in records.read(window):
                if record.offset < self.next_offset:
                    continue
                size_bytes = _size_bytes(record)
                if not self._has_room(size_bytes):
                    return
                self.size_bytes += size_bytes
                self.records.append(record)
                self.next_offset = record.offset + 1
                yield 1 + len(record.headers)
        except READER_ERRORS as error:
            raise_corrupt(error)

    def _has_room(self, size_bytes: int) -> bool:
        room = self._room
        if self.size_bytes + size_bytes <= room.size_bytes:
            return True
        if self.size_bytes:
            self.is_full = True
            return False
        if size_bytes > room.record_size_bytes_max:
            raise _too_large(self.next_offset, size_bytes)
        if size_bytes > room.rest_size_bytes:
            raise NoRoomLeft
        return True


def _too_large(offset: int, size_bytes: int) -> MessageTooLarge:
    text = f"the record at offset {offset} has {size_bytes} bytes, which exceeds the response size limit"
    if size_bytes > BATCH_SIZE_BYTES_MAX:
        hint = "fetch record batches instead; the broker does not decode records of this size"
    else:
        hint = f"raise the client's message size limit, and set max_bytes to at least {size_bytes}"
    return MessageTooLarge(text, hint=hint, offset=offset, size_bytes=size_bytes)


def _size_bytes(record: DecodedRecord) -> int:
    """What a record counts in an answer, never less than it takes there."""
    size_bytes = ENVELOPE_SIZE_BYTES + len(record.key or b"") + len(record.value or b"")
    for key, value in record.headers:
        size_bytes += _HEADER_ENVELOPE_SIZE_BYTES + _UTF8_SIZE_BYTES_MAX * len(key) + len(value or b"")
    return size_bytes
