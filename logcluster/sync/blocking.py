"""The base of all blocking objects: a `Blocking` object wraps an asynchronous one.

`scripts/generate-sync` generates the blocking classes from the asynchronous ones. An attribute that a generated class
lacks is looked up on the wrapped object.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeVar

from logcluster.client.client import Client
from logcluster.client.futures import RecordFuture
from logcluster.client.origin import inherited_error
from logcluster.client.records import RecordAck
from logcluster.model.errors import LogClusterError
from logcluster.runtime.time_limit import time_limit
from logcluster.sync.loop_thread import thread

Item = TypeVar("Item")
Result = TypeVar("Result")


class Blocking:
    """The base class of the blocking objects. It wraps an asynchronous object and makes its methods block."""

    _kinds: ClassVar[dict[type, type[Blocking]]] = {}

    def __init_subclass__(cls, of: type | None = None) -> None:
        super().__init_subclass__()
        if of is not None:
            cls._kinds[of] = cls

    def __new__(cls, target: Any) -> Self:
        kinds = (cls._kinds[base] for base in type(target).__mro__ if base in cls._kinds)
        return object.__new__(next((kind for kind in kinds if issubclass(kind, cls)), cls))

    def __init__(self, target: Any) -> None:
        self._target = target
        # A client may be made before a fork and opened after it; everything else comes from an open client.
        self._generation = None if isinstance(target, Client) else thread.generation

    def __repr__(self) -> str:
        return f"Blocking({self._target!r})"

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if name.startswith("__") or not name.startswith("_")]

    def _wait(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Wait for a coroutine of the object behind."""
        if self._is_inherited:
            work.close()
            raise inherited_error()
        return thread.run(work, undo=self._undo)

    @property
    def _is_inherited(self) -> bool:
        """Is this a forked child, and the object its parent's?"""
        return self._generation is not None and self._generation != thread.generation

    @property
    def _is_usable(self) -> bool:
        return thread.is_running and not self._is_inherited and not sys.is_finalizing()

    @property
    def _usable_target(self) -> Any:
        if self._is_inherited:
            raise inherited_error()
        return self._target

    def _call(self, function: Callable[[], Result]) -> Result:
        """Call a method of the object behind that does not wait: it, too, belongs to the loop's thread."""
        if self._is_inherited:
            raise inherited_error()
        return thread.call(function)

    def _iterate(self, begin: Callable[[], AsyncIterator[Item]]) -> Iterator[Item]:
        """Iterate over what a method of the object behind gives."""
        source = self._call(begin)
        unseen: list[Item] = []

        async def step() -> bool:
            # Noted here and not by whoever waits, whom Ctrl-C may keep from it.
            try:
                unseen.append(await anext(source))
            except StopAsyncIteration:
                return False
            return True

        try:
            while self._wait(step()):
                yield unseen[0]
                unseen.clear()
        except GeneratorExit:
            unseen.clear()
            raise
        finally:
            if unseen and self._is_usable:
                self._call(lambda: self._undo(unseen[0]))

    def _undo(self, result: object) -> None:
        """Called on the loop's thread with what the object behind gave and Ctrl-C kept from the user."""

    if not TYPE_CHECKING:
        # For what has no generated class, and for methods that are not offered to users. Type checkers see neither,
        # so that they notice what is misspelt.

        def __getattr__(self, name: str) -> Any:
            if name.startswith("_"):
                raise AttributeError(name)
            value = getattr(self._usable_target, name)
            return self._blocking(value) if callable(value) else self._wrap(value)

        def _blocking(self, method: Callable[..., Any]) -> Callable[..., Any]:
            if inspect.iscoroutinefunction(method):
                return lambda *args, **kwargs: self._wrap(self._wait(method(*args, **kwargs)))
            return lambda *args, **kwargs: self._wrap(self._call(lambda: method(*args, **kwargs)))

        def _wrap(self, value: Any) -> Any:
            if any(base in self._kinds for base in type(value).__mro__):
                return Blocking(value)
            if isinstance(value, RecordFuture):
                return BlockingFuture(value)
            return self._iterate(lambda: value) if isinstance(value, AsyncIterator) else value

        def __enter__(self) -> Self:
            return _enter(self)

        def __exit__(self, error_type: Any, error: Any, traceback: Any) -> None:
            _leave(self, error_type, error, traceback)

        def __iter__(self) -> Iterator[Any]:
            return self._iterate(lambda: aiter(self._target))


class BlockingContext(Blocking):
    """A blocking object that is a context manager."""

    def __enter__(self) -> Self:
        return _enter(self)

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        _leave(self, error_type, error, traceback)


def behind(blocking: Any) -> Any:
    """What an asynchronous method is given in the place of a blocking object, or of a list of them."""
    if isinstance(blocking, Sequence) and blocking and isinstance(blocking[0], Blocking):
        return [behind(item) for item in blocking]
    return blocking._usable_target if isinstance(blocking, Blocking) else blocking


def in_front(target: Any) -> Any:
    """The blocking object of an asynchronous one, or of each in a list."""
    return [Blocking(item) for item in target] if type(target) is list else Blocking(target)


def _enter[Opened: Blocking](blocking: Opened) -> Opened:
    thread.hold()
    try:
        thread.run(blocking._target.__aenter__())
    except BaseException:
        thread.let_go()
        raise
    blocking._generation = thread.generation
    return blocking


def _leave(
    blocking: Blocking,
    error_type: type[BaseException] | None,
    error: BaseException | None,
    traceback: TracebackType | None,
) -> None:
    if blocking._is_inherited or sys.is_finalizing():
        return  # the block goes on in the parent process, or the loop's thread can no longer run
    try:
        thread.run(blocking._target.__aexit__(error_type, error, traceback))
    finally:
        thread.let_go()


class BlockingFuture:
    """The pending result of `BlockingProducer.send_nowait`."""

    __slots__ = ("_future",)

    def __init__(self, future: RecordFuture | None) -> None:
        self._future = future
        """None while the record is on its way to the event loop."""

    def done(self) -> bool:
        """Return whether the record has been acknowledged or has failed."""
        return self._future is not None and self._future.done()

    @property
    def _buffered(self) -> RecordFuture:
        assert self._future is not None
        return self._future

    def result(self, timeout_ms: int | None = None) -> RecordAck:
        """Wait for the acknowledgement and return it.

        Args:
            timeout_ms: How long to wait, in milliseconds. By default, wait until the record is acknowledged or fails.

        Raises:
            LogClusterError: The record failed. If `definite` is false, it may have been written.
            TimeoutError: The timeout expired. The record is still being sent.
        """

        async def wait() -> RecordAck:
            async with time_limit(timeout_ms):
                return await self._buffered

        return self._buffered.result() if self.done() else thread.run(wait())

    def exception(self, timeout_ms: int | None = None) -> LogClusterError | None:
        """Wait for the result, and return the error of a failed record or `None`.

        Args:
            timeout_ms: How long to wait, in milliseconds. By default, wait until the record is acknowledged or fails.

        Raises:
            TimeoutError: The timeout expired. The record is still being sent.
        """
        try:
            self.result(timeout_ms)
        except TimeoutError:
            raise
        except Exception:  # noqa: BLE001  # the record's own failure, which the future keeps
            return self._buffered.exception()
        return None
