"""The standby's side of a partition: appends to it, and reads its end."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Final, NamedTuple, Self

from logcluster.apps.backup.appending import PartitionAppender, Writer, restored_range
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.state.outcomes import Sequenced
from logcluster.apps.backup.state.sections import encode_pairs, read_pairs
from logcluster.apps.standby.head import Seal
from logcluster.apps.standby.journal import Journal
from logcluster.client.connections import Stubs, call
from logcluster.model.errors import ConcurrentTransactions, OffsetNotAvailable
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.header import iterate_headers
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN, restored_producer_id, with_producer_id
from logcluster.runtime.window import Window
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

REQUESTS_MAX: Final = 256
REQUESTS_SIZE_BYTES_MAX: Final = 32 << 20
FETCH_SIZE_BYTES: Final = 2 << 20
_SEQUENCE_COUNT: Final = 2**31
_STAGED_KEY: Final = struct.Struct(">16siq")
"""The standby's topic ID, the partition, and the log start offset."""

LogKey = tuple[str, int]
"""The standby's topic ID in hexadecimal, and the partition."""


class Tail(NamedTuple):
    """The last batch of a log, which is empty if it has none, and its last stable offset."""

    batch: bytes
    stable_offset: int


def append_window() -> Window:
    """The limits on the appends that are in flight to all logs."""
    return Window(count_max=REQUESTS_MAX, size_bytes_max=REQUESTS_SIZE_BYTES_MAX)


class StandbyLog:
    """One partition of the standby."""

    def __init__(self, leader: PartitionLeader, writer: Writer, appender: PartitionAppender, start_offset: int) -> None:
        self.leader = leader
        self.key: LogKey = leader.topic_id.hex(), leader.partition
        self._writer = writer
        self._start_offset = start_offset
        self._appender = appender
        self._lock = asyncio.Lock()

    @classmethod
    async def open(cls, leader: PartitionLeader, standby_source: str, requests: Window) -> Self:
        """Find the end of the log, once its leader refuses all other writers."""
        writer = Writer(standby_source=standby_source)
        found = await restored_range(leader, writer)
        if found.open_transaction_count:
            raise ConcurrentTransactions(f"{leader} still has a transaction from before it became read-only")
        appender = PartitionAppender(leader, writer, requests, start_offset=0, end_offset=found.log_end_offset)
        return cls(leader, writer, appender, found.log_start_offset)

    @property
    def end_offset(self) -> int:
        """The offset after the batches that were sent."""
        return self._appender.end_offset

    @property
    def start_offset(self) -> int:
        return self._start_offset

    @property
    def has_records(self) -> bool:
        return self._start_offset < self.end_offset

    @property
    def committed_offset(self) -> int:
        return self._appender.committed_offset

    async def append(self, data: bytes, *, start_offset: int = 0) -> None:
        """Send those of the source's batches that the log lacks, and raise its start offset."""
        async with self._lock:
            self._appender.raise_start(start_offset)
            for position, header in iterate_headers(data):
                if header.next_offset > self.end_offset:
                    await self._appender.append(data[position:])
                    break
            else:
                if start_offset <= self._start_offset:
                    return
            self._start_offset = max(self._start_offset, min(start_offset, self.end_offset))
            await self._appender.finish()

    async def tail(self) -> Tail:
        """Read the end of the log. Every append must be committed."""
        if self._start_offset >= self.end_offset:
            return Tail(b"", self.end_offset)
        data, stable_offset = await self._fetch(self.end_offset - 1, 1)
        _, header = next(iterate_headers(data))
        return Tail(data[: header.size_bytes], stable_offset)

    async def read(self, offset: int) -> bytes:
        """Read committed batches from this offset on."""
        return (await self._fetch(offset, FETCH_SIZE_BYTES))[0]

    async def unstable_batches(self) -> AsyncIterator[bytes]:
        """Yield the transactional batches from the last stable offset on, with the source's producer IDs."""
        self._start_offset = (await restored_range(self.leader, self._writer)).log_start_offset
        offset = max((await self.tail()).stable_offset, self._start_offset)
        while offset < self.end_offset:
            data, _ = await self._fetch(offset, FETCH_SIZE_BYTES)
            for position, header in iterate_headers(data):
                offset = header.next_offset
                if header.is_transactional and header.producer_id >= RESTORED_PRODUCER_ID_MIN:
                    batch = data[position : position + header.size_bytes]
                    yield bytes(with_producer_id(batch, header.producer_id - RESTORED_PRODUCER_ID_MIN))

    async def arrived(self, batches: Collection[Sequenced]) -> set[Sequenced]:
        """Return those batches of the source's producers that the log has."""
        if not (ordered := sorted(batches)):
            return set()
        producer_ids = [restored_producer_id(batch.producer_id) for batch in ordered]
        found = await restored_range(self.leader, self._writer, producer_ids=producer_ids)
        return {
            batch
            for batch, last in zip(ordered, found.last_sequences, strict=True)
            if last >= 0 and (last - batch.base_sequence) % _SEQUENCE_COUNT < _SEQUENCE_COUNT // 2
        }

    async def _fetch(self, offset: int, size_bytes: int) -> tuple[bytes, int]:
        leader = self.leader
        request = data_pb2.FetchRequest(max_bytes=BATCH_SIZE_BYTES_MAX + FETCH_SIZE_BYTES)
        request.partitions.add(
            topic=leader.topic,
            partition=leader.partition,
            topic_id=leader.topic_id,
            fetch_offset=offset,
            max_bytes=size_bytes,
        )

        async def send(stubs: Stubs, timeout_ms: int) -> tuple[bytes, int]:
            for answer, data in (await call(stubs.fetch, request, timeout_ms=timeout_ms)).partitions:
                if answer.HasField("error"):
                    raise error_from_detail(answer.error)
                if data:
                    return bytes(data), answer.last_stable_offset
            raise OffsetNotAvailable(f"offset {offset} of {leader} cannot be read yet")

        return await leader.ask(send)


def staged_entry(log: StandbyLog, batches: bytes, start_offset: int) -> bytes:
    """The part of a seal's `staged` blob that holds these batches."""
    return encode_pairs([(_STAGED_KEY.pack(log.leader.topic_id, log.leader.partition, start_offset), batches)])


async def apply_seal(journal: Journal, seal: Seal, logs: Mapping[LogKey, StandbyLog]) -> None:
    """Send the staged batches, and the start offsets of the cut, to those logs that are given. It may be repeated."""
    async for key, batches in read_pairs(lambda _name: journal.read(seal.staged), "staged"):
        topic_id, partition, start_offset = _STAGED_KEY.unpack(key)
        if (log := logs.get((topic_id.hex(), partition))) is not None:
            await log.append(batches, start_offset=start_offset)
    # Not earlier: until the seal, the standby's state may say that the deleted records are still to be processed.
    for topic_id, marks in seal.marks.items():
        for partition, mark in enumerate(marks):
            if mark.start_offset and (log := logs.get((topic_id, partition))) is not None:
                await log.append(b"", start_offset=mark.start_offset)
