"""Combines the calls from one turn of the event loop into one request, which costs little more than a single call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from logcluster.model.errors import Disconnected
from logcluster.runtime.scope import TaskScope

CALLS_MAX: Final = 50
"""Bounds the time for which one request occupies the leader."""


class _Batch[Item, Result]:
    __slots__ = ("items", "task", "waiters")

    def __init__(self) -> None:
        self.items: list[Item] = []
        self.waiters: list[asyncio.Future[Result]] = []
        self.task: asyncio.Task[None] | None = None

    def fail(self, error: Exception) -> None:
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_exception(error)


class Combiner[Key, Item, Result]:
    """Batches the calls that have the same key. A batch waits neither for more calls nor for an earlier batch.

    Args:
        send: returns one result for each item. It is cancelled when all its callers are.
        on_unclaimed: receives the result of a caller that was cancelled.
    """

    def __init__(
        self,
        send: Callable[[Key, Sequence[Item]], Awaitable[Sequence[Result]]],
        *,
        scope: TaskScope,
        on_unclaimed: Callable[[Key, Result], object] = lambda _key, _result: None,
    ) -> None:
        self._send = send
        self._scope = scope
        self._on_unclaimed = on_unclaimed
        self._open: dict[Key, _Batch[Item, Result]] = {}

    async def call(self, key: Key, item: Item) -> Result:
        """Return the item's result, or raise the error of its request."""
        batch = self._open.get(key)
        if batch is None or len(batch.items) >= CALLS_MAX:
            batch = self._open[key] = self._new_batch(key)
        waiter: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        batch.items.append(item)
        batch.waiters.append(waiter)
        try:
            return await waiter
        except asyncio.CancelledError:
            if batch.task is not None and all(one.cancelled() for one in batch.waiters):
                self._close(key, batch)
                batch.task.cancel()
            raise

    def _new_batch(self, key: Key) -> _Batch[Item, Result]:
        if self._scope.is_closed:
            raise _shutting_down()
        batch: _Batch[Item, Result] = _Batch()
        batch.task = self._scope.spawn(self._send_batch(key, batch), name="combined")
        batch.task.add_done_callback(partial(self._end, key, batch))
        return batch

    def _close(self, key: Key, batch: _Batch[Item, Result]) -> None:
        if self._open.get(key) is batch:
            del self._open[key]

    async def _send_batch(self, key: Key, batch: _Batch[Item, Result]) -> None:
        self._close(key, batch)
        try:
            results = await self._send(key, batch.items)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            batch.fail(error)
            return
        for waiter, result in zip(batch.waiters, results, strict=True):
            if waiter.cancelled():
                self._on_unclaimed(key, result)
            else:
                waiter.set_result(result)

    def _end(self, key: Key, batch: _Batch[Item, Result], task: asyncio.Task[None]) -> None:
        batch.task = None
        if task.cancelled():  # possibly before its first step
            self._close(key, batch)
            batch.fail(_shutting_down())


def _shutting_down() -> Disconnected:
    return Disconnected("the broker is shutting down")
