"""For functions that `logcluster worker` runs: the process's shared clients and producers.

```python
async def confirm(job: logcluster.Delivery[Order]) -> None:
    producer = await logcluster.worker.producer(value_type=Receipt)
    await producer.send("receipts", Receipt(job.value.id))
```

They stay open between jobs, and the worker flushes and closes them when its process ends. Do not close them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, overload

from logcluster.client.client import Client
from logcluster.client.futures import lost_records
from logcluster.client.handler_limits import TimeLimitExceeded
from logcluster.client.handler_threads import is_handler_thread
from logcluster.client.misuse import misuse
from logcluster.client.producer import Producer
from logcluster.model.errors import InvalidRequest
from logcluster.runtime.threads import native_lock

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from logcluster.client.records import Key, Value
    from logcluster.codecs.protocols import TypeOrCodec
    from logcluster.sync.client import BlockingClient
    from logcluster.sync.producer import BlockingProducer

__all__ = ["JobExited", "TimeLimitExceeded", "blocking_client", "blocking_producer", "client", "producer"]

logger = logging.getLogger("logcluster.worker")

_PRODUCERS_MAX: Final = 100
_LOSS_CHECK_MS: Final = 250


class JobExited(Exception):
    """The failure of a job that raised `SystemExit` or another exception that is not an `Exception`."""


class _Clients:
    """What the functions of one worker process share."""

    def __init__(self, own: Client, connect: Callable[[], Client], *, logs_losses: bool) -> None:
        self.logs_losses = logs_losses
        self.own = own
        self.connect = connect
        self.producers: list[tuple[object, Producer[Any, Any]]] = []
        """Lists, because a type may be annotated with a codec that cannot be hashed."""
        self.opening = asyncio.Lock()
        self.blocking: BlockingClient | None = None
        self.blocking_producers: list[tuple[object, BlockingProducer[Any, Any]]] = []
        self.blocking_lock = native_lock()
        self.closing = ExitStack()

    def watch(self, opened: Producer[Any, Any]) -> None:
        """Call this on the producer's event loop. The task ends when the producer is closed."""
        if self.logs_losses:
            opened._scope.spawn(_log_losses(opened), name="losses")


async def _log_losses(opened: Producer[Any, Any]) -> None:
    """Log the failed records that nobody has awaited, and forget them, because a worker may run for weeks."""
    accumulator = opened._accumulator
    while True:
        due = dict.fromkeys(accumulator.failed)  # whoever awaits these has one interval to receive the error
        await opened._clock.sleep_ms(_LOSS_CHECK_MS)
        accumulator.failed[:] = [batch for batch in accumulator.failed if batch not in due]
        if (lost := lost_records((batch, batch.lost_count) for batch in due)) is not None:
            logger.error("a send that was not awaited failed: %s", lost.message)


_current: _Clients | None = None


@contextmanager
def sharing(own: Client, connect: Callable[[], Client], *, logs_losses: bool = False) -> Iterator[None]:
    """Serve the functions of this module during the block. Used by whatever runs jobs; not for applications.

    Args:
        own: The worker's client, which closes the asynchronous producers when it is closed.
        connect: Creates another client like it, for the blocking client's event loop.
        logs_losses: Log failed records that were not awaited, instead of keeping them until the producer is closed.
    """
    global _current
    before, _current = _current, _Clients(own, connect, logs_losses=logs_losses)
    try:
        with _current.closing:
            yield
    finally:
        _current = before


def _clients() -> _Clients:
    if _current is None:
        raise misuse(
            InvalidRequest(
                "no worker is running in this process",
                hint="call this from a job or hook of `logcluster worker`; elsewhere, use `logcluster.connect()`",
            )
        )
    return _current


def _async_clients(name: str) -> _Clients:
    clients = _clients()
    if is_handler_thread(clients.own._open().origin.loop):
        raise misuse(
            InvalidRequest(
                f"`logcluster.worker.{name}()` is asynchronous, and was called from a plain function",
                hint=f"use `logcluster.worker.blocking_{name}()`, or define the function with `async def`",
            )
        )
    return clients


def _find[Shared](shared: list[tuple[object, Shared]], types: object) -> Shared | None:
    """The producer for these types; None if there is none yet, but room for one."""
    found = next((one for known, one in shared if known == types), None)
    if found is None and len(shared) >= _PRODUCERS_MAX:
        raise misuse(
            InvalidRequest(
                f"this process already has {_PRODUCERS_MAX} shared producers, one for each `value_type` and `key_type`",
                hint="create each codec or type once, at module level, instead of in the job",
            )
        )
    return found


def client() -> Client:
    """Return the worker's own open client, for an `async def` function.

    Raises:
        InvalidRequest: No worker is running in this process, or a plain job is calling.
    """
    return _async_clients("client").own


@overload
def producer(
    *, value_type: TypeOrCodec[Value] | None = None, key_type: TypeOrCodec[Key] | None = None
) -> Coroutine[Any, Any, Producer[Value, Key]]: ...


@overload
def producer(
    *, value_type: TypeForm[Value], key_type: TypeOrCodec[Key] | None = None
) -> Coroutine[Any, Any, Producer[Value, Key]]: ...


def producer(*, value_type: Any = None, key_type: Any = None) -> Coroutine[Any, Any, Producer[Any, Any]]:
    """Return the shared open producer for these types, for an `async def` function. Call it with `await`.

    Args:
        value_type: The type of the values; see `Client.producer`.
        key_type: The type of the keys.

    Raises:
        InvalidRequest: No worker is running in this process, a plain job is calling, or there are already 100
            producers for other types.
    """
    # Not a coroutine function, whose body a plain function would never run.
    return _producer(_async_clients("producer"), value_type, key_type)


async def _producer(clients: _Clients, value_type: Any, key_type: Any) -> Producer[Any, Any]:
    async with clients.opening:
        if (found := _find(clients.producers, (value_type, key_type))) is None:
            found = await clients.own.producer(value_type=value_type, key_type=key_type).__aenter__()
            clients.watch(found)
            clients.producers.append(((value_type, key_type), found))
        return found


def blocking_client() -> BlockingClient:
    """Return the shared open blocking client, for a plain function. The first call connects.

    Raises:
        InvalidRequest: No worker is running in this process.
    """
    from logcluster.sync.client import BlockingClient

    clients = _clients()
    with clients.blocking_lock:
        if clients.blocking is None:
            other = clients.connect()
            blocking = clients.closing.enter_context(BlockingClient(other))
            if clients.own._context is not None and other._context is not None:
                clients.own._context.outputs.add_partner(other._context.outputs)
            clients.blocking = blocking
        return clients.blocking


@overload
def blocking_producer(
    *, value_type: TypeOrCodec[Value] | None = None, key_type: TypeOrCodec[Key] | None = None
) -> BlockingProducer[Value, Key]: ...


@overload
def blocking_producer(
    *, value_type: TypeForm[Value], key_type: TypeOrCodec[Key] | None = None
) -> BlockingProducer[Value, Key]: ...


def blocking_producer(*, value_type: Any = None, key_type: Any = None) -> BlockingProducer[Any, Any]:
    """Return the shared open producer for these types, for a plain function. All threads can use it.

    Args:
        value_type: The type of the values; see `Client.producer`.
        key_type: The type of the keys.

    Raises:
        InvalidRequest: No worker is running in this process, or there are already 100 producers for other types.
    """
    clients, opened = _clients(), blocking_client()
    with clients.blocking_lock:
        if (found := _find(clients.blocking_producers, (value_type, key_type))) is None:
            found = clients.closing.enter_context(opened.producer(value_type=value_type, key_type=key_type))
            found._call(partial(clients.watch, found._target))
            clients.blocking_producers.append(((value_type, key_type), found))
        return found
