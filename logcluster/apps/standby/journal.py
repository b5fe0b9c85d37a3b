"""The journal: a topic of the standby with the follower's state.

Partition 0 holds the heads, each in a transaction of its own. Whoever takes the transactional ID fences all earlier
writers. Partition 1 holds the bytes that heads refer to by offset, so what a fenced writer adds there is never read.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from logcluster.apps.backup.state.sections import read_metadata
from logcluster.apps.standby.head import Blob, Head, blob_of, decode_head, encode_head, head_headers
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.topics import find_topic
from logcluster.client.client import Client
from logcluster.client.fetching.stored_batches import FetchedBatches, OffsetRange
from logcluster.client.producer import Producer
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import LogClusterError, NotReady, OffsetOutOfRange, ProducerFenced, StandbyFenced
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB
from logcluster.runtime.window import Window

HEADS: Final = 0
BLOBS: Final = 1
CHUNK_SIZE_BYTES: Final = 500 * KIB
READ_SIZE_BYTES: Final = 4 << 20
WRITES_MAX: Final = 1_024
WRITES_SIZE_BYTES_MAX: Final = 16 << 20
REUSE_SIZE_BYTES: Final = 32 << 20
"""An unchanged chunk is written again once it keeps this much of the journal, and twice the state, from deletion."""
TRIM_EVERY: Final = 16
WRITE_TIMEOUT_MS: Final = 15_000
SETTLE_MS: Final = 1_000
_INCOMPLETE: Final = "the last write to the standby's journal has not completed"
_CONFIG: Final = {
    "retention.ms": -1,
    "retention.bytes": -1,
    "segment.bytes": 32 << 20,
    "max.message.bytes": BATCH_SIZE_BYTES_MAX,
    "unclean.leader.election.enable": False,
}


async def read_head(client: Client, *, is_claimed: bool = False) -> Head | None:
    """Return the newest committed head.

    Args:
        is_claimed: no writer is left, so the outcome of the last transaction is awaited however long it takes.
    """
    context = client._open()
    calls = AdminCalls(context)
    if await find_topic(calls, STANDBY_JOURNAL_TOPIC) is None:
        return None
    reader, settled_ms = client.reader(STANDBY_JOURNAL_TOPIC), context.clock.monotonic_ms() + SETTLE_MS
    end_offset: int | None = None

    async def offset_range() -> OffsetRange:
        offsets = (await reader.ranges([HEADS]))[HEADS]
        if isinstance(offsets, LogClusterError):
            raise offsets
        return offsets

    async def attempt(_left_ms: int) -> Head | None:
        nonlocal end_offset
        offsets = await offset_range()
        end_offset = offsets.end if end_offset is None else end_offset
        offset, value, is_open = offsets.start, None, False
        while offset < offsets.end:
            fetched = _fetched((await reader.fetch({HEADS: offset})).get(HEADS))
            if fetched.stable_offset < end_offset and (is_claimed or context.clock.monotonic_ms() < settled_ms):
                raise NotReady(_INCOMPLETE)
            is_open |= fetched.stable_offset < offsets.end
            for batch in fetched.batches():
                if batch.state == "committed" and batch.record_count:
                    value = batch
            offset = fetched.next_offset
        # The older heads are deleted as soon as a commit returns, which is before its marker is written.
        if value is None and offsets.start and (is_open or await offset_range() != offsets):
            raise NotReady(_INCOMPLETE)
        if value is None:
            return None
        columns = value.columns()
        return decode_head(columns.values[-1] or b"", columns.headers[-1])

    head: Head | None = await calls.retry(
        attempt, is_worth_it=lambda error: error.retriable or isinstance(error, OffsetOutOfRange)
    )
    return head


async def read_removals(client: Client, head: Head) -> Sequence[MetadataRecord]:
    """Return the records that would remove the rights and settings that this cluster has copied."""
    return (await read_metadata(lambda _name: _read_blob(client, head.owned), "owned"))[1]


async def _read_blob(client: Client, blob: Blob) -> AsyncIterator[bytes]:
    reader, values = client.reader(STANDBY_JOURNAL_TOPIC), dict[int, bytes]()

    async def load(offset: int, _left_ms: int) -> None:
        found = await reader.fetch({BLOBS: offset}, partition_size_bytes_max=READ_SIZE_BYTES)
        values.clear()
        for batch in _fetched(found.get(BLOBS)).batches():
            values.update(enumerate((value or b"" for value in batch.columns().values), batch.first_offset))

    for offset in _offsets_of(blob):
        if offset not in values:
            await AdminCalls(client._open()).retry(partial(load, offset))
        yield values[offset]


def _fetched(result: FetchedBatches | LogClusterError | None) -> FetchedBatches:
    if isinstance(result, LogClusterError):
        raise result
    if result is None or not result.size_bytes:
        raise NotReady("the standby's journal cannot be read yet")
    return result


async def create_journal(client: Client) -> None:
    """Create the topic, unless it exists."""
    await client.admin.create_topic(STANDBY_JOURNAL_TOPIC, partitions=2, config=_CONFIG, exist_ok=True)


@asynccontextmanager
async def claim_journal(client: Client, start: Callable[[Head | None], Head]) -> AsyncIterator[Journal]:
    """Become the only writer of the journal, and create it if necessary.

    Args:
        start: returns the first head to write, given the newest one. It raises to refuse. It is also called before the
            earlier writer is fenced, so that a refused caller disturbs nobody.
    """
    start(await read_head(client))
    await create_journal(client)
    async with (
        client.producer(
            transactional_id=STANDBY_JOURNAL_TOPIC, linger_ms=0, delivery_timeout_ms=WRITE_TIMEOUT_MS
        ) as heads,
        client.producer(compression="none", linger_ms=0, delivery_timeout_ms=WRITE_TIMEOUT_MS) as blobs,
    ):
        journal = Journal(client, heads, blobs, start(await read_head(client, is_claimed=True)))
        await journal.write(is_stopped=False)
        yield journal


class _Chunk(NamedTuple):
    offset: int
    written_bytes: int
    """The value of the journal's counter when the chunk was written."""


class Journal:
    """The journal of its only writer.

    Attributes:
        head: the newest head that is known to be committed.
        failure: the error of a blob's write, until the caller clears it.
        was_rolled_back: the standby has lost heads, and so perhaps records. The caller clears it.
    """

    def __init__(self, client: Client, heads: Producer[Any, Any], blobs: Producer[Any, Any], head: Head) -> None:
        self.head = head
        self.failure: LogClusterError | None = None
        self.was_rolled_back = False
        self._head_offset = -1
        self._client = client
        self._context = client._open()
        self._heads = heads
        self._blobs = blobs
        self._lock = asyncio.Lock()
        self._head_count = 0
        self._trimmed_offset = 0
        self._written_bytes = 0
        self._state_bytes = 0
        self._reuse_bytes = REUSE_SIZE_BYTES
        self._chunks: dict[bytes, _Chunk] = {}
        """By digest, the chunks that `store` may refer to again."""

    async def write(self, **changes: Any) -> None:
        """Commit a head with these fields changed. Success proves that nobody had taken over before the call.

        Raises:
            StandbyFenced: another follower or a promotion has taken over.
            LogClusterError: the head may or may not be committed.
        """
        async with self._lock:
            head = replace(self.head, reported_ms=self._context.clock.now_ms(), **changes)
            try:
                async with self._heads.transaction() as transaction:
                    written = await transaction.send(
                        STANDBY_JOURNAL_TOPIC, encode_head(head), partition=HEADS, headers=head_headers(head)
                    )
            except ProducerFenced as error:
                raise StandbyFenced from error
            if written.offset <= self._head_offset:
                self.was_rolled_back = True
                self._chunks.clear()
            self.head, self._head_offset = head, written.offset
            self._head_count += 1
        if self._head_count % TRIM_EVERY == 0:
            await self._delete_before(HEADS, written.offset)

    async def store(self, parts: AsyncIterable[bytes]) -> Blob:
        """Write a section. Chunks that have not changed since the last cuts are not written again."""
        digests = []
        async with self.writer() as writer:
            async for part in parts:
                self._state_bytes += len(part)
                for chunk in _chunks_of(part):
                    digest = hashlib.sha256(chunk).digest()
                    known = self._chunks.get(digest)
                    if known is not None and self._written_bytes - known.written_bytes <= self._reuse_bytes:
                        writer.offsets.append(known.offset)
                    else:
                        digests.append((digest, len(writer.offsets)))
                        await writer.add(chunk)
        self._chunks |= {digest: _Chunk(writer.offsets[index], self._written_bytes) for digest, index in digests}
        return blob_of(writer.offsets)

    def writer(self) -> BlobWriter:
        """Start a blob."""
        return BlobWriter(self._send)

    async def _send(self, chunk: bytes) -> int:
        self._written_bytes += len(chunk)
        try:
            return (await self._blobs.send(STANDBY_JOURNAL_TOPIC, chunk, partition=BLOBS)).offset
        except LogClusterError as error:
            self.failure = error
            self._chunks.clear()  # the standby may have returned from an old copy, without them
            raise

    def read(self, blob: Blob) -> AsyncIterator[bytes]:
        """Yield the bytes of a blob."""
        return _read_blob(self._client, blob)

    async def trim(self) -> None:
        """Delete the blobs that are older than all those of the head. No blob may be in progress."""
        offset = self.head.first_needed_offset()
        self._reuse_bytes, self._state_bytes = REUSE_SIZE_BYTES + 2 * self._state_bytes, 0
        needed = {} if self.head.seal is None else self.head.seal.sections
        kept = {one for blob in (self.head.owned, *needed.values()) for one in _offsets_of(blob)}
        self._chunks = {digest: chunk for digest, chunk in self._chunks.items() if chunk.offset in kept}
        if offset is None or offset >= self._trimmed_offset + (TRIM_EVERY if self.head.is_following else 1):
            self._trimmed_offset = offset or 0
            await self._delete_before(BLOBS, offset)

    async def _delete_before(self, partition: int, offset: int | None) -> None:
        with suppress(LogClusterError):  # a later deletion includes these records
            await self._client.admin.delete_records({(STANDBY_JOURNAL_TOPIC, partition): offset})


class BlobWriter(Window):
    """Writes one blob, several records at a time.

    Attributes:
        offsets: those of its records. They are valid once the window is drained.
    """

    def __init__(self, send: Callable[[bytes], Any]) -> None:
        super().__init__(count_max=WRITES_MAX, size_bytes_max=WRITES_SIZE_BYTES_MAX)
        self.offsets: list[int] = []
        self._send = send

    async def add(self, data: bytes) -> None:
        """Append bytes. They take their place before the first wait, so concurrent calls do not interleave."""
        first, chunks = len(self.offsets), _chunks_of(data)
        self.offsets += [-1] * len(chunks)
        for index, chunk in enumerate(chunks, first):
            await self.submit(partial(self._write, index, chunk), len(chunk))

    async def _write(self, index: int, chunk: bytes) -> None:
        self.offsets[index] = await self._send(chunk)


def _chunks_of(data: bytes) -> list[bytes]:
    return [data[start : start + CHUNK_SIZE_BYTES] for start in range(0, len(data), CHUNK_SIZE_BYTES)]


def _offsets_of(blob: Blob) -> Iterator[int]:
    return (offset for first, count in blob for offset in range(first, first + count))
