"""How users share the pending requests of a coordinator's partition."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextvars import ContextVar
from functools import partial
from typing import Any, Final
from weakref import ref

from logcluster.model.caller import ANONYMOUS, Caller

_requester: Final[ContextVar[tuple[ref[asyncio.Task[Any]], str] | None]] = ContextVar("requester", default=None)


def charge_to(caller: Caller) -> None:
    """Count the coordinator requests that this task makes from now on for the caller."""
    if not caller.is_node and caller.principal != ANONYMOUS and (task := asyncio.current_task()) is not None:
        _requester.set((ref(task), caller.principal))


def current_user() -> str:
    """The user to charge, if any. Background tasks inherit the variable, but work for the broker."""
    requester = _requester.get()
    return requester[1] if requester is not None and requester[0]() is asyncio.current_task() else ""


class RequestShares:
    """In the second half of the places, a user gets one only while it holds fewer there than remain."""

    def __init__(self) -> None:
        self._held: Counter[str] = Counter()

    def take(self, future: asyncio.Future[Any] | None, *, used: int, total: int) -> bool:
        """Return whether the `current_user` gets a place, which it holds until the future has an outcome."""
        if 2 * used < total:
            if self._held:
                self._held = Counter()
            return True
        user = current_user()
        if self._held[user] >= total - used:
            return False
        if user and future is not None:
            self._held[user] += 1
            future.add_done_callback(partial(_release, self._held, user))
        return True


def _release(held: Counter[str], user: str, future: asyncio.Future[Any]) -> None:
    error = None if future.cancelled() else future.exception()
    # A request that was cancelled or has timed out stays in the queue.
    if not future.cancelled() and not isinstance(error, TimeoutError):
        held[user] -= 1
