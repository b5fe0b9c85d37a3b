"""The client's side of a Subscribe stream, which is reopened when it breaks."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from typing import Any, Final, NamedTuple

import grpc

from logcluster.model.errors import Disconnected, LogClusterError
from logcluster.record.batch import read_all
from logcluster.record.header import APPEND_TIME_FLAG, BatchHeader, seal
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.record_pb2 import Header, Record
from logcluster.wire.status import error_from_rpc
from logcluster_sim.workload.messaging.client import MessagingClient, is_retriable

TICK_S: Final = 0.1
KEEPALIVE_TICKS: Final = 10
SILENCE_TICKS: Final = 50
"""Counted in ticks, so that a pause of the client's own process does not count."""
WINDOW_DEFAULT: Final = 2_000


class Message(NamedTuple):
    """A delivered record, and the acknowledgement that covers it."""

    record: Record
    acknowledgement: pb.Acknowledgement


def records_of(part: pb.PartitionRecords) -> list[Record]:
    """Return the records of a typed or an encoded stream."""
    records = list(part.records)
    for batch in part.batches:
        attributes, time_ms = APPEND_TIME_FLAG * batch.is_append_time, batch.base_timestamp_ms
        header = BatchHeader(batch.base_offset, 0, 0, 0, 0, attributes, 0, time_ms, time_ms, -1, -1, -1, batch.count)
        records += (
            Record(
                offset=one.offset,
                timestamp_ms=one.timestamp,
                key=one.key,
                value=one.value,
                headers=[Header(key=key, value=value) for key, value in one.headers],
            )
            for one in read_all(seal(header, batch.data), batch.count)
            if one.offset >= part.first_offset
        )
    return records


class Subscription:
    """One subscriber. The keyword arguments are the fields of SubscribeOptions.

    Attributes:
        latest: the latest acknowledgement by topic and partition.
        error: why the last stream has ended.
        stream_count: how many streams it has opened.
    """

    def __init__(self, client: MessagingClient, *topics: str, **options: Any) -> None:
        self.options = pb.SubscribeOptions(topics=topics, subscriber_id=client.new_uuid(), **options)
        self.latest: dict[tuple[str, int], pb.Acknowledgement] = {}
        self.error: LogClusterError | None = None
        self.stream_count = 0
        self._client = client
        self._buffer: deque[Message] = deque()
        self._current: list[Message] = []
        self._unsent: dict[tuple[str, int], pb.Acknowledgement] = {}
        self._unsent_count = self._silent_ticks = self._failure_count = 0
        self._taken_ms = self._slowest_ms = 0
        self._is_accepted = self._is_recalled = self._is_closing = False
        self._stream: asyncio.Task[None] | None = None
        self._changed, self._must_write = asyncio.Event(), asyncio.Event()

    async def open(self) -> None:
        """Wait until the subscription is accepted."""
        while not self._is_accepted:
            await self._wait()

    async def take(self, count_max: int = 1, *, timeout_ms: int = 1_000) -> list[Message]:
        """Acknowledge the current messages, and return the next ones: none after the timeout."""
        self.acknowledge()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                while not self._buffer:
                    await self._wait()
        self._current = [self._buffer.popleft() for _ in range(min(count_max, len(self._buffer)))]
        self._taken_ms = self._client.clock.monotonic_ms()
        return self._current

    def acknowledge(self) -> None:
        """Acknowledge the current messages."""
        for _, one in self._current:
            self.latest[one.topic, one.partition] = self._unsent[one.topic, one.partition] = one
        self._unsent_count += len(self._current)
        self._finish()
        if not self._buffer or 2 * self._unsent_count >= (self.options.max_unacknowledged or WINDOW_DEFAULT):
            self._must_write.set()

    def redeliver(self) -> None:
        """Give up the current messages and the stream, so that they come again."""
        if self._stream is not None:
            self._stream.cancel()
        self._stream = None
        self._finish()
        self._buffer.clear()

    def _finish(self) -> None:
        if self._current:
            self._slowest_ms = max(self._slowest_ms, self._client.clock.monotonic_ms() - self._taken_ms)
        self._current = []

    async def close(self) -> None:
        """Commit the acknowledgements and leave. The current messages stay unacknowledged."""
        self._is_closing = True
        self._must_write.set()
        try:
            async with asyncio.timeout(self._client.timeout_ms / 1000):
                await self._wait()
                while self._stream is not None or self.error is not None:
                    await self._wait()
        except TimeoutError:
            raise self.error or Disconnected("the subscription was not closed in time") from None
        finally:
            self.redeliver()

    async def _wait(self) -> None:
        if self._stream is None:
            if self.error is not None and not is_retriable(self.error):
                raise self.error
            self._stream = self._client.scope.spawn(self._run(), name="subscribe")
        self._changed.clear()
        await self._changed.wait()

    async def _run(self) -> None:
        stub = self._client.stub
        call = stub.Subscribe()
        self.stream_count += 1
        self._is_recalled, self._silent_ticks = False, 0
        writer = self._client.scope.spawn(self._write(call), name="acknowledge")
        try:
            async for response in call:
                self._on_response(response)
            self.error = None if call.writing_ended else Disconnected("the broker has ended the stream")
        except grpc.aio.AioRpcError as failure:
            self.error = error_from_rpc(failure)
        finally:
            writer.cancel()
            call.cancel()
        self._buffer.clear()
        if self.error is not None:
            self._failure_count += 1
            await self._client.recover(stub, self.error, self._failure_count)
        self._stream = None
        self._changed.set()

    def _on_response(self, response: pb.SubscribeResponse) -> None:
        self._is_accepted, self._silent_ticks, self._failure_count = True, 0, 0
        self.latest |= {(one.topic, one.partition): one for one in response.positions}
        for part in response.partitions:
            for record in records_of(part):
                one = pb.Acknowledgement(
                    topic=part.topic, partition=part.partition, cursor=part.cursor, offset=record.offset
                )
                self._buffer.append(Message(record, one))
        if response.recall:
            self._buffer.clear()
            self._is_recalled = True
            self._must_write.set()
        self._changed.set()

    async def _write(self, call: Any) -> None:
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # the reader reports it
            self._unsent.clear()
            await call.write(
                pb.SubscribeRequest(
                    options=self.options, acknowledgements=self.latest.values(), slowest_ms=self._slowest_ms
                )
            )
            idle_ticks = 0
            while self._silent_ticks < SILENCE_TICKS:
                self._must_write.clear()
                if not call.writing_ended and await self._flush(call, is_due=idle_ticks >= KEEPALIVE_TICKS):
                    idle_ticks = 0
                try:
                    async with asyncio.timeout(TICK_S):
                        await self._must_write.wait()
                except TimeoutError:
                    idle_ticks += 1
                    self._silent_ticks += 1
            call.expire()

    async def _flush(self, call: Any, *, is_due: bool) -> bool:
        is_closing, answers = self._is_closing, self._is_recalled and not self._current
        if not (is_due or is_closing or answers or self._unsent):
            return False
        request = pb.SubscribeRequest(
            acknowledgements=self._unsent.values(), recalled=answers, slowest_ms=self._slowest_ms
        )
        self._unsent, self._unsent_count = {}, 0
        self._is_recalled &= not answers
        await call.write(request)
        if is_closing:
            await call.done_writing()
        return True
