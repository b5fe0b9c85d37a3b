"""The hand-written part of the blocking producer: `send_nowait` without waiting for the event loop's thread.

A record that the producer is certain to take is posted to the event loop, which buffers many of them in one turn. Any
other record waits for the producer's verdict.

Invariant: the loop buffers a posted record before it runs any later call, because its callbacks run in order. There is
no lock, because a signal handler may send or flush.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, Generic

from logcluster.client.futures import RecordFuture
from logcluster.client.producer import Producer
from logcluster.client.records import Key, Value
from logcluster.sync.blocking import BlockingContext, BlockingFuture
from logcluster.sync.loop_thread import thread

POSTED_COUNT_MAX: Final = 500
"""The next record waits for the event loop, which a busy caller would otherwise keep from running."""


class BlockingSender(BlockingContext, Generic[Value, Key]):
    """The base of the blocking producer."""

    _target: Producer[Any, Any]

    def __init__(self, target: Producer[Any, Any]) -> None:
        super().__init__(target)
        self._scheduled: list[None] = []
        """Has an item until the latest scheduled callback starts."""

    def _send_nowait(
        self,
        topic: str,
        value: Value,
        key: Key | None,
        headers: Any,
        partition: int | None,
        timestamp_ms: int | None,
        **timing: Any,
    ) -> BlockingFuture:
        target, take = self._usable_target, None
        is_plain = partition is timestamp_ms is None and all(option is None for option in timing.values())
        if is_plain and len(target._posted) < POSTED_COUNT_MAX:
            take = target.prepare_send(topic, value, key, headers, count=POSTED_COUNT_MAX)
        if take is None:
            send = partial(target.send_nowait, topic, value, key, headers, partition, timestamp_ms, **timing)
            return BlockingFuture(self._call(send))
        loop, future = thread.loop_for_others(), BlockingFuture(None)
        target._posted.append(partial(_buffer, take, future))
        if not self._scheduled:
            loop.call_soon_threadsafe(self._take_posted, scheduled := [None])
            self._scheduled = scheduled  # only now, or another thread could flush ahead of the callback
        if target._is_closing:  # another thread's close may not have seen the record
            future.result()
        return future

    def _take_posted(self, scheduled: list[None]) -> None:
        scheduled.clear()
        self._target._take_posted()

    def _buffered_size_bytes(self) -> int:
        target = self._target
        if target._posted and self._is_usable:
            return self._call(lambda: target.buffered_size_bytes)
        return target.buffered_size_bytes


def _buffer(take: Callable[[], RecordFuture], future: BlockingFuture) -> None:
    future._future = take()
