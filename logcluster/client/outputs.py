"""Makes the acknowledgement of an input wait for its outputs: the sends that were made while it was being processed.

A send in the context of a running handler belongs to that handler's input. Any other send gets a number from its
client, and counts for each input that is open then. An input therefore needs only two numbers, and nothing is stored
for a send once it has succeeded. A failure no longer counts when the application has taken it from its own result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final

from logcluster.client.futures import lost_records
from logcluster.client.open_readers import Reader
from logcluster.client.records import RecordsLost
from logcluster.client.sending.batch import Batch

FAILED_BATCHES_MAX: Final = 1_000
"""Older failures are no longer told apart: they fail every input that was opened before them."""
OWN_SENDS_MIN: Final = 1_000
"""A handler's list of sends is pruned from this length on."""
Callback = Callable[["Input", RecordsLost | None], None]
"""Receives an input, and the failure that forbids its acknowledgement."""


class _Entry:
    """The noted records of one batch, which notifies it like any other waiter."""

    __slots__ = ("_on_finished", "batch", "first", "last", "numbers")

    def __init__(self, batch: Batch, number: int, on_finished: Callable[[_Entry], None]) -> None:
        self.batch = batch
        self.first = self.last = number
        self.numbers: dict[int, int] = {}
        """The number of each send, by its index in the batch."""
        self._on_finished = on_finished

    def done(self) -> bool:
        return False

    def set_result(self, _result: None, /) -> None:
        self._on_finished(self)

    def untaken_count(self, start: int, end: int) -> int:
        is_taken = self.batch.is_taken
        return sum(start <= number < end and not is_taken(index) for index, number in self.numbers.items())


class Outputs:
    """The numbered sends of one client that belong to no handler, and are unfinished or have failed.

    Ranges of numbers exclude their end.

    Attributes:
        count: the number of the next send. Other threads read it.
        readers: the open group consumers and queues. Without one, these sends are not noted.
    """

    def __init__(self) -> None:
        self.count = 0
        self.readers: dict[Reader, None] = {}
        self._pending: dict[Batch, _Entry] = {}
        self._failed: list[_Entry] = []
        self._failed_end = 0
        self._forgotten: _Entry | None = None

    def add_reader(self, reader: Reader) -> None:
        self.readers[reader] = None
        if (handled := running_input()) is not None:
            handled.has_reader = True

    def note(self, batch: Batch, index: int) -> None:
        """The application has added a record to an unfinished batch."""
        handled = _handled.get()
        if handled is not None and handled.end is None:
            handled.own.append((batch, index))
            if len(handled.own) >= handled.prune_at and handled.outputs is self:
                handled.prune()
            if not handled.has_reader:
                return
        if self.readers:
            number = self.count
            entry = self._pending.get(batch) or self._watch(batch, number)
            entry.numbers[index] = entry.last = number
            self.count = number + 1

    def _watch(self, batch: Batch, number: int) -> _Entry:
        entry = self._pending[batch] = _Entry(batch, number, self._finished)
        batch.waiters.append(entry)
        return entry

    def _finished(self, entry: _Entry) -> None:
        if entry.batch.parts:
            self._follow(entry)
        elif entry.batch.error is not None:
            self._failed_end = max(self._failed_end, entry.last + 1)
            self._failed.append(entry)
            if len(self._failed) > FAILED_BATCHES_MAX:
                oldest = self._failed.pop(0)
                is_later = self._forgotten is None or oldest.last > self._forgotten.last
                if is_later and oldest.untaken_count(0, self.count):
                    self._forgotten = oldest
        del self._pending[entry.batch]

    def _follow(self, moved: _Entry) -> None:
        """The records have moved to other batches."""
        finished: dict[_Entry, None] = {}
        for old_index, number in moved.numbers.items():
            batch, index = moved.batch.leaf(old_index)
            entry = self._pending.get(batch) or self._watch(batch, number)
            entry.numbers[index] = number
            entry.first, entry.last = min(entry.first, number), max(entry.last, number)
            if batch.is_done:
                finished[entry] = None
        for entry in finished:
            self._finished(entry)

    def unfinished(self, start: int, end: int) -> Batch | None:
        """A batch that sends of this range are waiting for."""
        for entry in self._pending.values():
            if entry.first < end and entry.last >= start:
                return entry.batch
        return None

    def failures(self, start: int, end: int) -> Iterator[tuple[Batch, int]]:
        """The batches with failed sends of this range that nobody has taken, and their numbers."""
        if start >= self._failed_end:
            return
        if self._forgotten is not None and start <= self._forgotten.last:
            yield self._forgotten.batch, len(self._forgotten.numbers)
        for entry in self._failed:
            if entry.first < end and entry.last >= start and (count := entry.untaken_count(start, end)):
                yield entry.batch, count


class Input:
    """One or more records from when the application receives them until it acknowledges them, and their outputs.

    Attributes:
        start, end: the range of the client's sends that count; `end` is None while the input is open.
        own: the sends of its handler, to which clients on other event loops may append.
        has_reader: its handler has opened a consumer or queue, for whose inputs the handler's sends count too.
    """

    __slots__ = ("end", "has_reader", "outputs", "own", "prune_at", "start")

    def __init__(self, outputs: Outputs, start: int, end: int | None = None) -> None:
        self.outputs = outputs
        self.start = start
        self.end = end
        self.own: list[tuple[Batch, int]] = []
        self.prune_at = OWN_SENDS_MIN
        self.has_reader = False

    def close(self) -> None:
        """Count no more sends."""
        self.end = self.outputs.count

    @property
    def has_outputs(self) -> bool:
        return self.start != self.end or bool(self.own)

    def so_far(self) -> Input:
        """A closed copy, for an acknowledgement before the handler has returned."""
        copy = Input(self.outputs, self.start, self.outputs.count if self.end is None else self.end)
        copy.own = self.own.copy()
        return copy

    def prune(self) -> None:
        """Forget the handler's sends that have succeeded."""
        count = len(self.own)
        leaves = (batch.leaf(index) for batch, index in self.own[:count])
        self.own[:count] = [(batch, index) for batch, index in leaves if not batch.is_done or batch.error is not None]
        self.prune_at = max(OWN_SENDS_MIN, 2 * len(self.own))

    def _unfinished(self) -> Batch | None:
        for sent, index in reversed(self.own):
            batch = sent.leaf(index)[0] if sent.parts else sent
            if not batch.is_done or batch.parts:  # another thread may have moved it just now
                return batch
        return None if self.end is None or self.start == self.end else self.outputs.unfinished(self.start, self.end)

    def _own_failures(self) -> list[tuple[Batch, int]]:
        failures = []
        for sent, first_index in self.own:
            if sent.error is not None or sent.parts:
                batch, index = sent.leaf(first_index)
                if batch.error is not None and not batch.is_taken(index):
                    failures.append((batch, index))
        return list(dict.fromkeys(failures)) if failures else failures

    def _failures(self) -> list[tuple[Batch, int]]:
        """Batches with their numbers of failed records."""
        failures = [(batch, 1) for batch, _ in own] if (own := self._own_failures()) else []
        if self.end is not None and self.start != self.end:
            failures += self.outputs.failures(self.start, self.end)
        return failures

    @property
    def is_confirmed(self) -> bool:
        """Whether a closed input may be acknowledged now."""
        return self._unfinished() is None and not self._failures()

    def take_own_failure(self) -> RecordsLost | None:
        """Take the failures of the handler's sends, for a flush in that handler."""
        failures = self._own_failures()
        for batch, index in failures:
            batch.take(index)
        return lost_records((batch, 1) for batch, _ in failures)

    def when_finished(self, callback: Callback) -> None:
        """Call back on the running event loop, possibly at once, when the outputs of a closed input have ended."""
        if (batch := self._unfinished()) is not None:
            _Wakeup.add(batch, self, callback)
        elif failures := self._failures():
            # The input is delivered again, so closing the producer need not report the handler's records as lost.
            for failed, index in self._own_failures():
                failed.claimed.add(index)
                failed.abandoned.add(index)
            callback(self, lost_records(failures))
        else:
            callback(self, None)

    async def failure(self) -> RecordsLost | None:
        """Wait for the outputs, and return the failure that forbids the acknowledgement. Cancellation: atomic."""
        result: asyncio.Future[RecordsLost | None] = asyncio.get_running_loop().create_future()
        self.when_finished(lambda _, failure: None if result.done() else result.set_result(failure))
        return await result


class _Wakeup:
    """Has inputs look at their outputs again after a batch has finished, which it may do in another thread."""

    __slots__ = ("_loop", "_waiting")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: list[tuple[Input, Callback]] = []

    @classmethod
    def add(cls, batch: Batch, waiting: Input, callback: Callback) -> None:
        loop, waiters = asyncio.get_running_loop(), batch.waiters
        wakeup = waiters[-1] if waiters else None
        if not isinstance(wakeup, cls) or wakeup._loop is not loop:
            waiters.append(wakeup := cls(loop))
        wakeup._waiting.append((waiting, callback))
        if batch.is_done:
            wakeup.set_result(None)

    def done(self) -> bool:
        return self._loop.is_closed()

    def set_result(self, _result: None, /) -> None:
        is_here = asyncio._get_running_loop() is self._loop
        (self._loop.call_soon if is_here else self._loop.call_soon_threadsafe)(self._run)

    def _run(self) -> None:
        inputs, self._waiting = self._waiting, []
        for waiting, callback in inputs:
            waiting.when_finished(callback)


_handled: Final[ContextVar[Input | None]] = ContextVar("logcluster_input", default=None)
handled_input: Final = _handled.get
"""The input of the handler from which the current context stems. That handler may have returned."""


def running_input() -> Input | None:
    """The input of the running handler to which the current code belongs."""
    handled = _handled.get()
    return handled if handled is not None and handled.end is None else None


def begin_handling(outputs: Outputs) -> Input:
    """Open an input that owns the sends of the current task, and of the tasks and threads that inherit its context."""
    handled = Input(outputs, outputs.count)
    _handled.set(handled)
    return handled
