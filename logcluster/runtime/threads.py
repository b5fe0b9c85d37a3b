"""Operating system threads, even in a process that gevent has monkey-patched.

Under gevent, `threading.Thread` is a greenlet in the caller's thread. asyncio tracks one running loop per thread, so an
event loop in such a greenlet would make all application code appear asynchronous.
"""

from __future__ import annotations

import _thread
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Protocol, TypeVar

Result = TypeVar("Result")


def is_gevent_patched() -> bool:
    """Whether gevent has replaced threads with greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _original(name: str) -> Any:
    """A function of `_thread` as it was before any patch."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(_thread, name) if monkey is None else monkey.get_original("_thread", name)


def current_thread_id() -> int:
    """The same for all greenlets of a thread; a key of `sys._current_frames`."""
    return int(_original("get_ident")())


def native_lock() -> _thread.LockType:
    """A lock that blocks the whole thread. Its holder must not switch greenlets."""
    lock: _thread.LockType = _original("allocate_lock")()
    return lock


class Latch(Protocol):
    """A one-time signal from any thread to the thread that created it."""

    def set(self) -> None:
        """Called once."""
        ...

    def wait(self, timeout_s: float = -1) -> bool:
        """Wait until it is set; False after the timeout. Other greenlets run meanwhile, and Ctrl-C interrupts it."""
        ...


class _LockLatch:
    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        self._lock.release()

    def wait(self, timeout_s: float = -1) -> bool:
        if timeout_s < 0:
            with self._lock:
                return True
        is_set = self._lock.acquire(timeout=timeout_s)
        if is_set:
            self._lock.release()
        return is_set


class _GeventLatch:
    """Wakes the waiter's hub with an async watcher, the one part of gevent that other threads may use."""

    __slots__ = ("_is_set", "_lock", "_watchers")

    def __init__(self) -> None:
        self._is_set = False
        self._lock = native_lock()
        self._watchers: list[Any] = []

    def set(self) -> None:
        with self._lock:
            self._is_set = True
            for watcher in self._watchers:
                watcher.send()

    def wait(self, timeout_s: float = -1) -> bool:
        if self._is_set:
            return True
        event = sys.modules["gevent.event"].Event()
        watcher = sys.modules["gevent"].get_hub().loop.async_()
        watcher.start(event.set)
        with self._lock:
            self._watchers.append(watcher)
        try:
            return self._is_set or bool(event.wait(None if timeout_s < 0 else timeout_s))
        finally:
            with self._lock:
                self._watchers.remove(watcher)
            watcher.close()


def new_latch() -> Latch:
    """A latch that suits this process."""
    return _GeventLatch() if is_gevent_patched() else _LockLatch()


class NativeThread:
    """A daemon thread, started at once."""

    def __init__(self, target: Callable[[], None], *, name: str) -> None:
        self._thread: threading.Thread | None = None
        self._ended = new_latch()
        self._process_id = os.getpid()
        if is_gevent_patched():
            _original("start_new_thread")(self._run_patched, (target,))
        else:
            self._thread = threading.Thread(target=target, name=name, daemon=True)
            self._thread.start()

    def _run_patched(self, target: Callable[[], None]) -> None:
        try:
            target()
        finally:
            self._ended.set()
            # Patched sockets and sleeps have given this thread a hub, whose file descriptors would stay open.
            sys.modules["gevent"].get_hub().destroy(destroy_loop=True)

    def is_alive(self) -> bool:
        """False once the target has returned, and in a forked child."""
        if self._thread is not None:
            return self._thread.is_alive()
        return self._process_id == os.getpid() and not self._ended.wait(0)

    def join(self, timeout_s: float | None = None) -> None:
        """Wait until the target has returned, or the timeout has passed."""
        if self._thread is None:
            self._ended.wait(-1 if timeout_s is None else timeout_s)
        else:
            self._thread.join(timeout_s)


class GreenletExecutor(ThreadPoolExecutor):
    """The default executor of an event loop under gevent. It runs each call in a new greenlet of the calling thread.

    The interpreter joins the workers of an ordinary pool at exit, which fails for the greenlets of another thread.
    """

    def submit(self, fn: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        future: Future[Result] = Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(fn(*args, **kwargs))
                except BaseException as error:  # noqa: BLE001  # the caller raises it
                    future.set_exception(error)

        sys.modules["gevent"].spawn(run)
        return future
