"""Connects to the first responsive address of a host name.

The kernel of a frozen process still accepts connections, so an attempt counts only when the peer has responded. Each
further attempt starts when the previous one has failed or is late, as in RFC 8305.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from logcluster.runtime.scope import TaskScope

NEXT_ATTEMPT_MS: Final = 250


async def addresses_of(host: str, port: int) -> list[str]:
    """The distinct addresses of a host, in the resolver's order. Raises `OSError` for an unknown name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        return list(dict.fromkeys(str(address[0]) for *_, address in found))
    return [host]


async def first_responsive[Connection](
    addresses: Sequence[str],
    attempt: Callable[[str], Coroutine[Any, Any, Connection]],
    discard: Callable[[Connection], None],
) -> Connection:
    """The result of the first attempt that succeeds. The others are cancelled or discarded.

    Raises:
        Exception: all have failed. A refusal says least, so it is raised only if there is no other error.
    """
    tasks: list[asyncio.Task[Connection]] = []
    chosen: asyncio.Task[Connection] | None = None
    try:
        async with TaskScope("lane/addresses", on_fault=lambda _name, _error: None) as scope:
            while (winner := next(filter(_has_succeeded, tasks), None)) is None:
                if len(tasks) < len(addresses):
                    tasks.append(scope.spawn(attempt(addresses[len(tasks)]), name="attempt"))
                elif all(task.done() for task in tasks):
                    errors = [error for task in tasks if (error := task.exception()) is not None]
                    raise min(errors, key=_is_refusal)
                timeout_s = NEXT_ATTEMPT_MS / 1000 if len(tasks) < len(addresses) else None
                running = [task for task in tasks if not task.done()]
                await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        chosen = winner
        return chosen.result()
    finally:
        for task in filter(_has_succeeded, tasks):
            if task is not chosen:
                discard(task.result())


def _has_succeeded(task: asyncio.Task[Any]) -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


def _is_refusal(error: BaseException) -> tuple[bool, bool]:
    """Sorts an address family that this host lacks even behind a refusal."""
    return type(error) is OSError, isinstance(error, ConnectionRefusedError)
