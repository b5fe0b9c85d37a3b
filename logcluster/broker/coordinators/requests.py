"""The pending requests of a shard, and its entities in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from logcluster.core.coordinators.machine import Result

Handler = Callable[[Any, int, int], Result[Any, Any]]
"""Given the entity, the monotonic and the wall clock in milliseconds; reads, and decides."""


class Request:
    """One request to one entity.

    Attributes:
        future: receives the response or the error. It is None for the runtime's own requests, which have no caller.
        is_linearizable: the request is a query whose response must not be stale.
        uses_reserve: its records are appended even when the disks have no room for clients' state.
        was_appended: once it is set, a failure is not definite (P9).
    """

    __slots__ = ("deadline_ms", "future", "handler", "is_linearizable", "key", "uses_reserve", "was_appended")

    def __init__(
        self,
        key: str,
        handler: Handler,
        *,
        deadline_ms: int,
        future: asyncio.Future[Any] | None,
        is_linearizable: bool = False,
        uses_reserve: bool = False,
    ) -> None:
        self.key = key
        self.handler = handler
        self.deadline_ms = deadline_ms
        self.future = future
        self.is_linearizable = is_linearizable
        self.uses_reserve = uses_reserve
        self.was_appended = False

    @property
    def is_over(self) -> bool:
        """Has the caller given up, or been answered?"""
        return self.future is not None and self.future.done()

    def respond(self, response: object) -> None:
        """Give the response to the caller, if it still waits."""
        if self.future is not None and not self.future.done():
            self.future.set_result(response)

    def fail(self, error: BaseException) -> None:
        """Give an error to the caller, if it still waits."""
        if self.future is not None and not self.future.done():
            self.future.set_exception(error)


class Held[AnyEntity]:
    """An entity in memory.

    Attributes:
        is_stored: it had records when it was read. If it had none and none were appended since, it does not exist.
        last_offset: the end of the last batch with its records. Its state is committed when that offset is.
        noted_ms: the time of its entry in the shard's heap of deadlines; None if it has no entry.
        key_count: its number of keys when last counted, plus one, so that an entity without keys also counts.
        owner, size_bytes: what was last counted in the pool.
    """

    __slots__ = ("entity", "is_stored", "key_count", "last_offset", "noted_ms", "owner", "size_bytes")

    def __init__(self, entity: AnyEntity, *, is_stored: bool = False) -> None:
        self.entity = entity
        self.is_stored = is_stored
        self.last_offset = 0
        self.noted_ms: int | None = None
        self.key_count = 0
        self.owner = ""
        self.size_bytes = 0
