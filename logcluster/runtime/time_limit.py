"""`asyncio.timeout` for code that may run while its task is being cancelled, such as the clean-up of a client.

Before Python 3.11.3, a timeout that expires in such a task raises `CancelledError` instead of `TimeoutError`, which
skips the rest of the clean-up.
"""

from __future__ import annotations

import asyncio
from types import TracebackType


def time_limit(timeout_ms: float | None) -> asyncio.Timeout:
    """Return a context manager that ends its block with `TimeoutError`; `None` means no limit."""
    deadline = None if timeout_ms is None else asyncio.get_running_loop().time() + timeout_ms / 1000
    return _TimeoutAfterCancellation(deadline) if _cancellation_count() else asyncio.Timeout(deadline)


class _TimeoutAfterCancellation(asyncio.Timeout):  # type: ignore[misc]  # final only for type checkers
    async def __aenter__(self) -> asyncio.Timeout:
        self._earlier_count = _cancellation_count()
        return await super().__aenter__()

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await super().__aexit__(error_type, error, traceback)
        if error_type is asyncio.CancelledError and self.expired() and _cancellation_count() <= self._earlier_count:
            raise TimeoutError from error


def _cancellation_count() -> int:
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()
