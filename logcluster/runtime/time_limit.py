"""`asyncio.timeout` in milliseconds."""

from __future__ import annotations

import asyncio


def time_limit(timeout_ms: float | None) -> asyncio.Timeout:
    """Return a context manager that ends its block with `TimeoutError`; `None` means no limit."""
    return asyncio.timeout(None if timeout_ms is None else timeout_ms / 1000)
