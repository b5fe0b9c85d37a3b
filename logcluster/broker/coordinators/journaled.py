"""Hosting for coordinators that change their memory before the commit: the catalog and the MQTT shards.

Such state belongs to one leadership. Each batch of its changes is retried until it is committed or the leadership
ends, which discards the state. No client may see a change before its commit.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, TypeVar

from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.requests import Request
from logcluster.broker.coordinators.shard import Shard
from logcluster.core.coordinators.machine import Result
from logcluster.model.disk_space_level import change_refused
from logcluster.model.errors import CoordinatorLoadInProgress, DiskFull, LogClusterError, NotCoordinator
from logcluster.model.ids import TopicPartition
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Signal

LOAD_WAIT_MS: Final = 800
COMMIT_TIMEOUT_MS: Final = 10_000
RETRY_PAUSE_MS: Final = 100

Loaded = TypeVar("Loaded")


class JournaledHost(Listener, ABC):
    """Runs one task for each shard that is active on this broker."""

    def __init__(self, scope: TaskScope) -> None:
        self._scope = scope
        self._states: dict[TopicPartition, ShardState] = {}
        self._tasks: dict[TopicPartition, asyncio.Task[None]] = {}
        self._changed = Signal()
        self._is_stopped = False

    @abstractmethod
    async def _lead(self, name: TopicPartition) -> None:
        """Load a shard, start serving it, and notify `_changed`. Cancelled when the leadership ends."""

    @abstractmethod
    def _unload(self, name: TopicPartition) -> None:
        """Stop serving a shard at once, and discard its state. It may not be loaded."""

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        self._end(shard)
        self._states[shard] = state
        if state == "active" and not self._is_stopped:
            self._tasks[shard] = self._scope.spawn(self._lead(shard), name=str(shard))

    def stop(self) -> None:
        """Stop serving, and end the requests that wait."""
        self._is_stopped = True
        for name in self._states:
            self._end(name)

    async def close(self) -> None:
        self.stop()
        await self._scope.close()

    def _end(self, name: TopicPartition) -> None:
        if (task := self._tasks.pop(name, None)) is not None:
            task.cancel()
        self._unload(name)
        self._changed.notify()

    async def _loaded(self, name: TopicPartition, find: Callable[[], Loaded | None]) -> Loaded:
        """Return the result of `find`, and wait briefly for one while the shard is loading.

        Raises:
            NotCoordinator, CoordinatorLoadInProgress
        """

        def is_led() -> bool:
            return not self._is_stopped and self._states.get(name, "standby") != "standby"

        await self._changed.until(lambda: find() is not None or not is_led(), LOAD_WAIT_MS)
        if (found := find()) is not None:
            return found
        if is_led():
            raise CoordinatorLoadInProgress(f"this broker is still loading {name}")
        raise NotCoordinator(f"this broker does not lead {name}")


class Committer:
    """Commits the batches of an entity under the shard's current leadership, and never under a later one.

    Args:
        on_delay: called with the first error of a batch.
        check: called before each attempt, which it can fail with a `LogClusterError`.
        uses_reserve: the host calls `check_room` before it accepts additions, so its batches need not wait for room.

    Attributes:
        problem: why the current batch is not committed yet, if an attempt has failed.
    """

    def __init__(
        self,
        shard: Shard,
        key: str,
        clock: Clock,
        *,
        on_delay: Callable[[LogClusterError], None],
        check: Callable[[], object] = lambda: None,
        uses_reserve: bool = False,
    ) -> None:
        assert shard.leader is not None
        self.problem: LogClusterError | None = None
        self._leader, self._key, self._clock = shard.leader, key, clock
        self._on_delay, self._check, self._uses_reserve = on_delay, check, uses_reserve

    def check_room(self) -> None:
        """Raise `Overloaded` if the shard's disks have no room for more of the clients' state."""
        try:
            self._leader.leadership.check_room_for_state()
        except DiskFull as error:
            raise change_refused(error) from None

    async def commit(self, records: tuple[object, ...]) -> None:
        """Retry a batch until it is committed. Appending it twice in a row must have no effect.

        Cancellation: it may be committed. The caller must be cancelled when the leadership ends.
        """
        result = Result(records=records, response=None)
        while True:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            deadline_ms = self._clock.monotonic_ms() + COMMIT_TIMEOUT_MS
            try:
                self._check()
                request = Request(
                    self._key,
                    lambda *_: result,
                    deadline_ms=deadline_ms,
                    future=future,
                    uses_reserve=self._uses_reserve,
                )
                self._leader.submit(request)
                await future
            except LogClusterError as error:
                if self.problem is None and self._leader.state == "active":
                    self._on_delay(error)
                self.problem = error.with_traceback(None)  # the traceback would form a cycle with this object
                await self._clock.sleep_ms(RETRY_PAUSE_MS)
            else:
                self.problem = None
                return
