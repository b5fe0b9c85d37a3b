"""Looks after Django's database connections in the threads that run handlers, as Django does around a request.

Each thread has its own connections, and Django never replaces a broken one outside a request. Nothing here imports
Django before the application has, and no error here fails a job, whose work may already be committed.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

logger = logging.getLogger("logcluster.client")


def uses_django() -> bool:
    """Whether the application has imported Django's database layer and has loaded its settings."""
    # The attribute is missing while another thread is importing the module.
    return (
        "django.db" in sys.modules
        and hasattr(sys.modules["django.db"], "close_old_connections")
        and sys.modules["django.conf"].settings.configured
    )


@contextmanager
def as_request() -> Iterator[None]:
    """Close this thread's broken and expired connections before and after the block, and its caches after it."""
    _close_connections(expired=True)
    try:
        yield
    finally:
        _close_connections(expired=True)
        if caches := sys.modules.get("django.core.cache"):
            with _logging_errors():
                caches.close_caches()


def call_as_request[Result](function: Callable[..., Result], *arguments: object) -> Result:
    """Call a function within `as_request`."""
    with as_request():
        return function(*arguments)


def call_and_repair[Result](function: Callable[[], Result]) -> Result:
    """Call a function, and then close only the broken connections of this thread."""
    try:
        return function()
    finally:
        _close_connections(expired=False)


class SharedThread:
    """The thread in which the asynchronous ORM and `sync_to_async` run the queries of all coroutines.

    It works in order, so nothing has to wait for it here. A job that waited could not end while a query hangs.
    """

    def __init__(self) -> None:
        self._job_count = 0
        self._submitted: Any = None

    @contextmanager
    def job(self) -> Iterator[None]:
        """Like `as_request`, but an expired connection stays open while another job may have a cursor on it."""
        self.repair(expired=not self._job_count)
        self._job_count += 1
        try:
            with as_request():  # the task's caches, and its connections under DJANGO_ALLOW_ASYNC_UNSAFE
                yield
        finally:
            self._job_count -= 1
            self.repair(expired=not self._job_count)

    def repair(self, *, expired: bool = False) -> None:
        """Close the broken connections, and optionally the expired ones, before the next query."""
        if self._submitted is None or self._submitted.running() or self._submitted.done():
            with _logging_errors():
                executor = sys.modules["asgiref.sync"].SyncToAsync.single_thread_executor
                self._submitted = executor.submit(_close_connections, expired=expired)


def _close_connections(*, expired: bool) -> None:
    with _logging_errors():
        handler, is_recent = sys.modules["django.db"].connections, sys.modules["django"].VERSION >= (4, 1)
        for database in handler.all(initialized_only=True) if is_recent else handler.all():
            if database.connection is None:
                continue
            with _logging_errors():
                if database.errors_occurred and not database.in_atomic_block and not _works(database):
                    database.close()
                elif expired:
                    database.close_if_unusable_or_obsolete()


def _works(database: Any) -> bool:
    try:
        database.connection.cursor().close()  # for SQLite, `is_usable` is always true
        database.errors_occurred = not database.is_usable()
    except Exception:  # noqa: BLE001 - each driver has its own
        return False
    return not database.errors_occurred


@contextmanager
def _logging_errors() -> Iterator[None]:
    try:
        yield
    except Exception:
        logger.warning("could not close a connection of Django", exc_info=True)
