"""Builds the response to a worker from its acquired records: whole stored batches, partial batches or single records.

Records that do not fit are returned to the queue at once. If no response is sent, all of them are.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import NamedTuple

from logcluster.broker.queues.bodies import Reservation
from logcluster.broker.queues.group_queues import Taken
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.window import Portion
from logcluster.broker.requests.typed_records import NoRoomLeft, ResponseSpace, Unpacker
from logcluster.core.queues.deliveries import Acquired, Delivery
from logcluster.model.errors import LogClusterError, MessageTooLarge
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.model.probes import probe
from logcluster.record.steps import DecodedRecord


class AcquiredPart(NamedTuple):
    """A worker's records from one partition, either as batches or as single records."""

    queue: QueuePartitionDriver
    acquired: Acquired
    batches: bytes
    records: Sequence[DecodedRecord]

    @property
    def size_bytes(self) -> int:
        """Of the records, for quotas."""
        return len(self.batches) or sum(len(one.key or b"") + len(one.value or b"") for one in self.records)

    @property
    def deliveries(self) -> list[Delivery]:
        """Those of the records that are in it."""
        last_offset = self.acquired.offsets[-1]
        return [
            delivery._replace(last_offset=min(delivery.last_offset, last_offset))
            for delivery in self.acquired.deliveries
            if delivery.first_offset <= last_offset
        ]


class Limits(NamedTuple):
    """The size limits of a response."""

    size_bytes: int
    """Of all records together, but for a first one that is larger."""
    first_size_bytes: int
    """Of that one."""
    as_records: bool


class ResponseBuilder:
    """Encodes acquired records within the limits of a response."""

    def __init__(self, unpacker: Unpacker) -> None:
        self._unpacker = unpacker

    async def make(self, session_id: str, taken: Sequence[Taken], limits: Limits) -> list[AcquiredPart]:
        """What the worker is told.

        Raises:
            LogClusterError: there is nothing that can be told, and why.
        Cancellation: atomic.
        """
        if not taken:
            return []
        parts: list[AcquiredPart] = []
        failure: LogClusterError | None = None
        rest = list(taken)
        try:
            async with _reservation(taken, limits.size_bytes):
                while rest:
                    queue, acquired = rest[0]
                    try:
                        part = await self._part(session_id, queue, acquired, limits, is_first=not parts)
                    except (NoRoomLeft, LogClusterError) as error:
                        if isinstance(error, LogClusterError):
                            probe("queue.answer.part_failed")
                            failure = error
                        queue.give_back(session_id, acquired)
                    else:
                        if part is not None:
                            parts.append(part)
                            size_bytes = len(part.batches) or sum(map(_size_bytes, part.records))
                            limits = limits._replace(size_bytes=limits.size_bytes - size_bytes)
                    del rest[0]
        except BaseException:
            for queue, acquired in [*((part.queue, part.acquired) for part in parts), *rest]:
                queue.give_back(session_id, acquired)
            raise
        if failure is not None and not parts:
            raise failure
        return parts

    async def _part(
        self, session_id: str, queue: QueuePartitionDriver, acquired: Acquired, limits: Limits, *, is_first: bool
    ) -> AcquiredPart | None:
        """As much as there is room for; None: all of it is deleted, or waits for the object store.

        Raises:
            NoRoomLeft: there is none in this answer.
            LogClusterError: the records cannot be read, or the first one fits no answer.
        """
        size_bytes_max = max(limits.size_bytes, limits.first_size_bytes) if is_first else limits.size_bytes
        portions, left = await queue.bodies(session_id, acquired)
        if not portions:
            if left:
                queue.give_back(session_id, acquired._replace(offsets=acquired.offsets[-len(left) :]))
            return None
        batches, next_offset = _encode(portions, limits.size_bytes, size_bytes_max, is_first=is_first)
        records: Sequence[DecodedRecord] = ()
        if limits.as_records:
            room = ResponseSpace(limits.size_bytes, size_bytes_max, limits.first_size_bytes)
            records, unpacked_to, _ = await self._unpacker.unpack(batches, acquired.offsets[0], room)
            next_offset, batches = min(next_offset, unpacked_to), b""
        count = bisect_left(acquired.offsets, next_offset)
        if count < len(acquired.offsets):
            probe("queue.answer.full")
            queue.reader.put_back(portions, next_offset)
            queue.give_back(session_id, acquired._replace(offsets=acquired.offsets[count:]))
            acquired = acquired._replace(offsets=acquired.offsets[:count])
        return AcquiredPart(queue, acquired, batches, records)


def _reservation(taken: Sequence[Taken], size_bytes_max: int) -> Reservation:
    """One for the whole response, as if all records came from the partition with the largest ones."""
    count = sum([len(acquired.offsets) for _, acquired in taken])
    return max([queue.reader.reserve(count, size_bytes_max) for queue, _ in taken], key=lambda one: one.size_bytes)


def _encode(
    portions: Sequence[Portion], size_bytes_max: int, first_size_bytes_max: int, *, is_first: bool
) -> tuple[bytes, int]:
    """Batches of as many records as there is room for, and where the others begin.

    Raises:
        NoRoomLeft, MessageTooLarge: there is none for the first record.
    """
    batches: list[bytes] = []
    size_bytes = 0
    for portion in portions:
        batch = portion.encode()
        if not batches and len(batch) > (room_bytes := min(first_size_bytes_max, BATCH_SIZE_BYTES_MAX)):
            while len(batch) > room_bytes and len(portion.offsets) > 1:
                portion = portion._replace(offsets=portion.offsets[: len(portion.offsets) // 2])
                batch = portion.encode()
            if len(batch) > room_bytes:
                if not is_first:
                    raise NoRoomLeft
                batch = portion.encode_within(room_bytes)
            if len(batch) > first_size_bytes_max:
                raise MessageTooLarge(
                    f"the record at offset {portion.offsets[0]} needs {len(batch)} bytes, which exceeds the maximum "
                    "response size",
                    hint=f"raise the client's maximum message size, and set max_bytes to at least {len(batch)}",
                    offset=portion.offsets[0],
                    size_bytes=len(batch),
                )
            return batch, portion.offsets[-1] + 1
        if batches and len(batch) > min(size_bytes_max - size_bytes, BATCH_SIZE_BYTES_MAX):
            return b"".join(batches), portion.offsets[0]
        batches.append(batch)
        size_bytes += len(batch)
    return b"".join(batches), portions[-1].offsets[-1] + 1


def _size_bytes(record: DecodedRecord) -> int:
    return len(record.key or b"") + len(record.value or b"") + 64
