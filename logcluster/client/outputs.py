"""Makes the acknowledgement of an input wait for its outputs: the sends that were made while it was being processed.

Each send gets a number from its client, and counts for each input that is open then, because one handler may send for
another. The context only decides who is blamed: the failure of another handler's send repeats an input without an
error. A handler also lists its own sends, which may be those of other clients. A failure no longer counts when the
application has taken it from its own result, unless its handler had already returned.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterator
from contextvars import ContextVar
from enum import IntEnum
from typing import Any, Final

from logcluster.client.futures import lost_records
from logcluster.client.misuse import has_mark
from logcluster.client.open_readers import Reader
from logcluster.client.records import RecordsLost
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.receivers import PASSING_TURNS, Receiver

FAILED_BATCHES_MAX: Final = 1_000
"""Older failures are no longer told apart: they fail every input that was opened before them."""
OWN_SENDS_MIN: Final = 1_000
"""A handler's list of sends is pruned from this length on."""
Callback = Callable[["Input", RecordsLost | None], None]
"""Receives an input, and the failure that forbids its acknowledgement."""
_NEIGHBOURS_MARK: Final = "_logcluster_neighbours"
_LEFTOVER_MARK: Final = "_logcluster_leftover"


class _Sender(IntEnum):
    """The context of a send."""

    NO_HANDLER = 0
    RETURNED_HANDLER = 1
    RUNNING_HANDLER = 2


def is_neighbours(error: BaseException) -> bool:
    """Whether an error says only that sends of other running handlers have failed."""
    return has_mark(error, _NEIGHBOURS_MARK)


def is_leftover(error: BaseException) -> bool:
    """Whether an error stems from a task or callback that an earlier handler has left behind."""
    return has_mark(error, _LEFTOVER_MARK)


class _Entry:
    """The noted records of one batch, which notifies it like any other waiter."""

    __slots__ = ("_on_finished", "batch", "first", "last", "numbers", "senders")

    def __init__(self, batch: Batch, number: int, on_finished: Callable[[_Entry], None]) -> None:
        self.batch = batch
        self.first = self.last = number
        self.numbers: dict[int, int] = {}
        """The number of each send, by its index in the batch."""
        self.senders: dict[int, _Sender] = {}
        self._on_finished = on_finished

    def done(self) -> bool:
        return False

    def set_result(self, _result: None, /) -> None:
        self._on_finished(self)

    def untaken(self, start: int, end: int) -> list[int]:
        is_taken = self.batch.is_taken
        return [index for index, number in self.numbers.copy().items() if start <= number < end and not is_taken(index)]


class Outputs:
    """The numbered sends of one client that are unfinished or have failed.

    Ranges of numbers exclude their end.

    Attributes:
        count: the number of the next send. Other threads read it.
        handlers_count: how many of the sends had the context of a handler.
        readers: the open group consumers and queues. Without one, sends are noted only if `is_partner`.
        partner: the log of a client in another thread, whose sends count for this client's handlers too. Methods that
            only read a log therefore iterate over copies.
    """

    def __init__(self) -> None:
        self.count = self.handlers_count = 0
        self.readers: dict[Reader, None] = {}
        self.partner: Outputs | None = None
        self.is_partner = False
        self._pending: dict[Batch, _Entry] = {}
        self._failed: list[_Entry] = []
        self._failed_end = 0
        self._forgotten: _Entry | None = None

    def add_reader(self, reader: Reader) -> None:
        self.readers[reader] = None

    def add_partner(self, partner: Outputs) -> None:
        """Call this once, before the partner's first send."""
        partner.is_partner = True
        self.partner = partner

    @property
    def joint_handlers_count(self) -> int:
        return self.handlers_count + (0 if self.partner is None else self.partner.handlers_count)

    def note(self, batch: Batch, index: int) -> None:
        """The application has added a record to an unfinished batch."""
        handled = _handled.get()
        if handled is not None and handled.end is None:
            handled.own.append((batch, index))
            if len(handled.own) >= handled.prune_at and handled.outputs is self:
                handled.prune()
        if self.readers or self.is_partner:
            number = self.count
            entry = self._pending.get(batch) or self._watch(batch, number)
            entry.numbers[index] = entry.last = number
            if handled is not None:
                entry.senders[index] = _Sender.RUNNING_HANDLER if handled.end is None else _Sender.RETURNED_HANDLER
                self.handlers_count += 1
                if handled.outputs is self or handled.outputs.partner is self:
                    handled.known_count += 1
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
                if is_later and oldest.untaken(0, self.count):
                    self._forgotten = oldest
        del self._pending[entry.batch]

    def _follow(self, moved: _Entry) -> None:
        """The records have moved to other batches."""
        finished: dict[_Entry, None] = {}
        for old_index, number in moved.numbers.items():
            batch, index = moved.batch.leaf(old_index)
            entry = self._pending.get(batch) or self._watch(batch, number)
            entry.numbers[index] = number
            if old_index in moved.senders:
                entry.senders[index] = moved.senders[old_index]
            entry.first, entry.last = min(entry.first, number), max(entry.last, number)
            if batch.is_done:
                finished[entry] = None
        for entry in finished:
            self._finished(entry)

    def unfinished(self, start: int, end: int) -> Batch | None:
        """A batch that sends of this range are waiting for."""
        for entry in list(self._pending.values()):
            if entry.first < end and entry.last >= start:
                return entry.batch
        return None

    def failed(self, start: int, end: int) -> list[_Entry]:
        """The failed batches that may have sends of this range."""
        if start >= self._failed_end:
            return []
        return [entry for entry in self._failed.copy() if entry.first < end and entry.last >= start]

    def failures(self, start: int, end: int) -> Iterator[tuple[tuple[Batch, int], _Sender]]:
        """The batch, index and context of each failed send of this range that nobody has taken."""
        if self._forgotten is not None and start <= self._forgotten.last:
            for index in self._forgotten.numbers:  # whose they were is unknown, so no handler is blamed
                yield (self._forgotten.batch, index), _Sender.RUNNING_HANDLER
        for entry in self.failed(start, end):
            for index in entry.untaken(start, end):
                yield (entry.batch, index), entry.senders.get(index, _Sender.NO_HANDLER)


class Input:
    """One or more records from when the application receives them until it acknowledges them, and their outputs.

    Attributes:
        start, end: the range of the client's sends that count; `end` is None while the input is open.
        own: the sends of its handler, to which clients on other event loops may append.
        known_count: what `Outputs.joint_handlers_count` would be without the sends of other handlers.
        calls: its handler's unfinished calls of `send` and `send_many`, and whether each has started.
        raised: what such calls have raised, and where.
    """

    __slots__ = (
        "_failed_before_close",
        "_partner_start",
        "_ranges",
        "_waiters",
        "calls",
        "end",
        "is_handled",
        "known_count",
        "outputs",
        "own",
        "prune_at",
        "raised",
        "start",
    )

    def __init__(self, outputs: Outputs, start: int, end: int | None = None, *, is_handled: bool = False) -> None:
        self.outputs = outputs
        self.start = start
        self.end = end
        self.own: list[tuple[Batch, int]] = []
        self._failed_before_close: Collection[tuple[Batch, int]] = ()
        self.prune_at = OWN_SENDS_MIN
        self.is_handled = is_handled
        self.known_count = outputs.joint_handlers_count
        self._partner_start = 0 if outputs.partner is None else outputs.partner.count
        self._ranges = [] if end is None or start == end else [(outputs, start, end)]
        self.calls: dict[object, bool] = {}
        self.raised: list[tuple[Receiver, Exception]] = []
        self._waiters: list[asyncio.Future[None]] = []

    def watch(self, call: Callable[[], Coroutine[Any, Any, Any]]) -> Coroutine[Any, Any, Any]:
        """Return the coroutine of a call that `wait_for_calls` waits for."""
        self.calls[call] = False
        return self._run(call)

    async def _run(self, call: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        self.calls[call] = True
        try:
            return await call()
        except Exception as error:
            self.raised.append((Receiver(), error))
            raise
        finally:
            del self.calls[call]
            while self._waiters:
                waiter = self._waiters.pop()
                if not waiter.done():
                    waiter.get_loop().call_soon_threadsafe(_wake, waiter)

    async def wait_for_calls(self) -> None:
        """Wait for the calls that the handler has left to tasks, and raise an error of theirs that it has not seen."""
        turns, earlier_count = 0, len(self.raised)
        while (self.calls or self.raised) and turns < PASSING_TURNS:  # a call that never starts is given up
            waiter = asyncio.get_running_loop().create_future()
            if any(self.calls.values()):
                self._waiters.append(waiter)
                turns = 0
            else:
                waiter.get_loop().call_soon(_wake, waiter)
                turns += 1
            await waiter
        for number, (receiver, error) in enumerate(self.raised):
            if number >= earlier_count or not receiver.has_seen:
                raise error

    @property
    def has_neighbours(self) -> bool:
        """Whether other handlers have sent anything since it was opened."""
        return self.known_count != self.outputs.joint_handlers_count

    def close(self) -> None:
        """Count no more sends."""
        outputs, partner = self.outputs, self.outputs.partner
        self.end = outputs.count
        if self.own:
            self._failed_before_close = self._failed_own_sends()
        if self.start != self.end:
            self._ranges.append((outputs, self.start, self.end))
        if partner is not None and self._partner_start != partner.count:
            self._ranges.append((partner, self._partner_start, partner.count))

    @property
    def has_outputs(self) -> bool:
        return bool(self._ranges or self.own)

    def so_far(self) -> Input:
        """A closed copy, for an acknowledgement before the handler has returned."""
        copy = Input(self.outputs, self.start, is_handled=self.is_handled)
        copy.own, copy._partner_start = self.own.copy(), self._partner_start
        if self.end is None:
            copy.close()
        else:
            copy.end, copy._ranges, copy._failed_before_close = self.end, self._ranges, self._failed_before_close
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
        for log, start, end in self._ranges:
            if (unfinished := log.unfinished(start, end)) is not None:
                return unfinished
        return None

    def _failed_own_sends(self) -> dict[tuple[Batch, int], None]:
        failed: dict[tuple[Batch, int], None] = {}
        for sent, index in self.own:
            if (sent.error is not None or sent.parts) and (send := sent.leaf(index))[0].error is not None:
                failed[send] = None
        return failed

    def _own_failures(self) -> list[tuple[Batch, int]]:
        """Those that the handler has not taken. It cannot have known of one that came after its end."""
        failed = self._failed_own_sends()
        known = failed if self.end is None else self._failed_before_close
        return [(batch, index) for batch, index in failed if (batch, index) not in known or not batch.is_taken(index)]

    def _failure(self) -> RecordsLost | None:
        """The failures that forbid the acknowledgement. For a handler, those for which it is blamed come first."""
        failures = {send: sender for log, start, end in self._ranges for send, sender in log.failures(start, end)}
        failures.update(dict.fromkeys(self._own_failures(), _Sender.NO_HANDLER))
        if not failures:
            return None
        if not self.is_handled:
            return lost_records((batch, 1) for batch, _ in failures)
        nearest = min(failures.values())
        lost = lost_records((batch, 1) for (batch, _), sender in failures.items() if sender is nearest)
        if nearest is not _Sender.NO_HANDLER:
            setattr(lost, _NEIGHBOURS_MARK if nearest is _Sender.RUNNING_HANDLER else _LEFTOVER_MARK, True)
        return lost

    def _passing(self) -> list[Batch]:
        """Failed batches of which it is too early to say whether those who were waiting will see the failure."""
        batches = [batch for batch, _ in self._failed_before_close]
        batches += [entry.batch for log, start, end in self._ranges for entry in log.failed(start, end)]
        return [batch for batch in batches if batch.error is not None and batch.claimed and not batch.is_passed_on]

    def _pass_on(self, batches: list[Batch], turns: int, callback: Callback) -> None:
        if turns:
            asyncio.get_running_loop().call_soon(self._pass_on, batches, turns - 1, callback)
            return
        for batch in batches:
            batch.is_passed_on = True
        self.when_finished(callback)

    @property
    def is_confirmed(self) -> bool:
        """Whether a closed input may be acknowledged now."""
        return self._unfinished() is None and not self._passing() and self._failure() is None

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
        elif passing := self._passing():
            self._pass_on(passing, PASSING_TURNS, callback)
        elif (lost := self._failure()) is not None:
            # The input is delivered again, so closing the producer need not report the handler's records as lost.
            for failed, index in self._own_failures():
                failed.claimed.add(index)
                failed.abandoned.add(index)
            callback(self, lost)
        else:
            callback(self, None)

    async def failure(self) -> RecordsLost | None:
        """Wait for the outputs, and return the failure that forbids the acknowledgement. Cancellation: atomic."""
        result: asyncio.Future[RecordsLost | None] = asyncio.get_running_loop().create_future()
        self.when_finished(lambda _, failure: None if result.done() else result.set_result(failure))
        return await result


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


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
    handled = Input(outputs, outputs.count, is_handled=True)
    _handled.set(handled)
    return handled
