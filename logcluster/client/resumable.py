"""An asynchronous iterator that survives errors and cancellation.

A generator ends when an exception leaves it, which would falsely signal the end of the log. Here a new generator
replaces the failed one and continues from their shared state. Iteration has no overhead, because `__anext__` is the
generator's own method, stored in a slot.
"""

from __future__ import annotations

import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import TYPE_CHECKING, Self

Renew = Callable[[], None]
"""Called by the generator before an exception leaves it."""


class Resumable[Item]:
    """An asynchronous iterator that can continue after an error or a cancellation, unlike a generator."""

    __slots__ = ("__anext__", "__weakref__", "_begin", "_generator")

    if TYPE_CHECKING:

        def __anext__(self) -> Awaitable[Item]: ...

    def __init__(self, begin: Callable[[Renew], AsyncGenerator[Item]]) -> None:
        """`begin` creates a generator, which must call its argument before it raises anything but `GeneratorExit`."""
        self._begin = begin
        self._renew()

    def _renew(self) -> None:
        # No strong reference back: an iterator that is dropped in the middle ends there and then, not at a collection.
        this = weakref.ref(self)

        def renew() -> None:
            iterator = this()
            if iterator is not None:
                iterator._renew()

        self._generator = self._begin(renew)
        self.__anext__ = self._generator.__anext__  # type: ignore[method-assign]  # a slot, see above

    def __aiter__(self) -> Self:
        return self

    async def aclose(self) -> None:
        """End the iteration."""
        await self._generator.aclose()
