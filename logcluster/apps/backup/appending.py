"""Writes batches into a partition that is being restored, or belongs to a standby, at their original offsets."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.client.connections import Stubs, call
from logcluster.model.errors import LogClusterError
from logcluster.record.compression import Buffer
from logcluster.record.header import iterate_headers
from logcluster.record.restored import RESTORED_BATCHES_MAX, padding_batch, with_restored_producer_id
from logcluster.runtime.window import Window
from logcluster.wire.gen.logcluster.v1.restore_pb2 import AppendBatchesRequest, AppendBatchesResponse

REQUEST_SIZE_BYTES: Final = 1 << 20
OFFSET_STEP_MAX: Final = 1 << 29
"""Of one request. A segment spans at most 2^31 offsets, so a longer gap is bridged with batches without records."""


class Writer(NamedTuple):
    """The topic setting that reserves a partition for its caller: either `restore.id` or `standby.source`."""

    restore_id: str = ""
    standby_source: str = ""

    def request(self, leader: PartitionLeader) -> AppendBatchesRequest:
        """A request without batches."""
        return AppendBatchesRequest(
            topic=leader.topic, partition=leader.partition, topic_id=leader.topic_id, **self._asdict()
        )


async def restored_range(
    leader: PartitionLeader, writer: Writer, *, producer_ids: Iterable[int] = ()
) -> AppendBatchesResponse:
    """Return a partition's offsets, once its leader knows that only this writer may write to it."""
    request = writer.request(leader)
    request.producer_ids.extend(producer_ids)
    response: AppendBatchesResponse = await leader.ask(
        lambda stubs, timeout_ms: call(stubs.restore.AppendBatches, request, timeout_ms=timeout_ms)
    )
    return response


class PartitionAppender:
    """Sends the batches of one partition, several requests at a time. They are committed when `requests` is drained.

    Args:
        start_offset: the log start offset that the partition will have.
        present_offset: the log end offset that an earlier attempt reached. Requests below it are not sent.
        end_offset: the offset that the first batch follows.

    Attributes:
        committed_offset: everything below it is known to be committed.
    """

    def __init__(
        self,
        leader: PartitionLeader,
        writer: Writer,
        requests: Window,
        *,
        start_offset: int,
        present_offset: int = 0,
        end_offset: int = 0,
    ) -> None:
        self.committed_offset = end_offset
        self._leader = leader
        self._writer = writer
        self._requests = requests
        self._start_offset = start_offset
        self._present_offset = present_offset
        self._parts: list[Buffer] = []
        self._size_bytes = 0
        self._sent_offset = self._end_offset = end_offset
        self._last_done = asyncio.Event()
        self._last_done.set()
        self._has_failed = False

    @property
    def end_offset(self) -> int:
        """The offset after the batches that were appended."""
        return self._end_offset

    async def append(self, data: bytes) -> None:
        """Append whole batches of the source cluster."""
        view = memoryview(data)
        for position, header in iterate_headers(data):
            next_offset, size_bytes = header.next_offset, header.size_bytes
            if (
                self._size_bytes + size_bytes > REQUEST_SIZE_BYTES
                or len(self._parts) == RESTORED_BATCHES_MAX
                or next_offset - self._sent_offset > OFFSET_STEP_MAX
            ):
                await self._flush()
                await self._bridge(header.base_offset)
            self._parts.append(with_restored_producer_id(view[position : position + size_bytes], header))
            self._size_bytes += size_bytes
            self._end_offset = next_offset

    async def extend_to(self, end_offset: int) -> None:
        """Make the log end at `end_offset`, if its last records were removed or it has none."""
        if end_offset > self._end_offset:
            await self._flush()
            await self._bridge(end_offset - 1)
            await self.append(padding_batch(end_offset))

    def raise_start(self, start_offset: int) -> None:
        """Let the log start at this offset, unless it starts later. `finish` applies it."""
        self._start_offset = max(self._start_offset, start_offset)

    async def finish(self) -> None:
        """Send the remaining batches, and set the log start offset. More batches may follow."""
        await self._flush(log_start_offset=min(self._start_offset, self._end_offset))

    async def _bridge(self, offset: int) -> None:
        while offset - self._end_offset > OFFSET_STEP_MAX:
            self._end_offset += OFFSET_STEP_MAX
            self._parts.append(padding_batch(self._end_offset))
            # The log start follows each step, so that no follower receives many of them in one piece.
            await self._flush(log_start_offset=min(self._start_offset, self._end_offset))
            await self._requests.wait_until(self._last_done.is_set)

    async def _flush(self, *, log_start_offset: int = 0) -> None:
        parts, self._parts, self._size_bytes = self._parts, [], 0
        previous_end_offset, self._sent_offset = self._sent_offset, self._end_offset
        if not log_start_offset and (not parts or self._end_offset <= self._present_offset):
            return
        if self._has_failed:
            # Until the requests in flight have been repeated, every new one would be refused as out of order.
            await self._requests.wait_until(self._last_done.is_set)
            self._has_failed = False
        request, batches = self._writer.request(self._leader), b"".join(parts)
        request.previous_end_offset, request.log_start_offset = previous_end_offset, log_start_offset
        request.batches = batches
        size_bytes = len(batches)
        del parts, batches
        previous_done, self._last_done = self._last_done, asyncio.Event()
        await self._requests.submit(partial(self._send, request, previous_done, self._last_done), size_bytes)

    async def _send(self, request: AppendBatchesRequest, previous_done: asyncio.Event, done: asyncio.Event) -> None:
        is_retry = False

        async def send(stubs: Stubs, timeout_ms: int) -> bool:
            nonlocal is_retry
            if is_retry and not previous_done.is_set():
                return False
            try:
                response = await call(stubs.restore.AppendBatches, request, timeout_ms=timeout_ms)
            except LogClusterError:
                is_retry = self._has_failed = True
                raise
            self.committed_offset = max(self.committed_offset, response.log_end_offset)
            return True

        while not await self._leader.ask(send):
            await previous_done.wait()
        done.set()
