"""gRPC streams that carry unary calls, which saves grpc.aio's cost of starting a call for each of them.

Each carried call passes through the interceptors of its unary method, so it has the same limits, quotas and metrics.
The credentials of a stream are verified again while it is in use, because they can expire. See ADR 57.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, NoReturn

import grpc

from logcluster.model.errors import BrokerNotAvailable, ClusterAuthorizationFailed, LogClusterError
from logcluster.model.limits import MIB
from logcluster.rpc.callers import caller_of
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.interceptors import Handler, Interceptor, Status, intercept_all
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.status import status_from_error

PIPELINED_CALLS_MAX: Final = 32
PIPELINED_SIZE_BYTES_MAX: Final = 4 * MIB
"""A stream is not read while this many requests, or requests of this size, await their responses."""
VERIFY_INTERVAL_MS: Final = 1_000
SHUTTING_DOWN: Final = "the broker is shutting down"

Outcome = bytes | Status
"""The encoded response of a carried call, or the status that ends its stream."""


@contextmanager
def replacing_handlers(server: Any, service: str, handlers: dict[str, Any]) -> Iterator[None]:
    """Serve some methods with these handlers, instead of the generated ones that the block registers."""
    # Older versions of grpc.aio use the first generic handler of a method, and newer ones the last registered handler.
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))
    yield
    server.add_registered_method_handlers(service, handlers)


class _Aborted(Exception):
    """Carries the status of a failed call past the interceptors."""


class CarriedCall:
    """The servicer context of one call within a stream."""

    def __init__(self, stream: Any) -> None:
        self.caller = caller_of(stream)
        self.peer = stream.peer
        self.code = stream.code
        self.time_remaining = stream.time_remaining
        self.started: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        """The pause before the next call in milliseconds, or None if no call may follow."""

    def start_next(self, after_ms: int | None = 0) -> None:
        """Let the next call of a pipeline start, once it can no longer overtake this one."""
        if not self.started.done():
            self.started.set_result(after_ms)

    async def abort(self, *status: Any) -> NoReturn:
        """Fail this call. The stream ends after the responses of earlier calls."""
        raise _Aborted(*status)


class CallStream:
    """One open stream. Created by `GrpcStreams.open`."""

    def __init__(self, streams: GrpcStreams, context: Any) -> None:
        self._streams = streams
        self._context = context
        self._verified_ms = streams.clock.monotonic_ms()

    async def call(self, handler: Handler, request: Any, call: CarriedCall | None = None) -> Outcome:
        """Run one call with a handler from `GrpcStreams.bind`."""
        call = call or CarriedCall(self._context)
        try:
            await self.verify()
            response: bytes = handler.response_serializer(await handler.unary_unary(request, call))
            call.start_next()
            return response
        except LogClusterError as error:
            return status_from_error(error)
        except _Aborted as aborted:
            return aborted.args
        finally:
            call.start_next(None)

    async def send(self, outcome: Outcome) -> None:
        """Write a response, subject to flow control, or abort the stream."""
        if isinstance(outcome, bytes):
            await self._context.write(outcome)
        else:
            await self._context.abort(*outcome)

    async def verify(self) -> None:
        """Raise if the server is shutting down, or the credentials are no longer valid."""
        streams = self._streams
        if streams.is_draining:
            raise BrokerNotAvailable(SHUTTING_DOWN)
        now_ms = streams.clock.monotonic_ms()
        if now_ms - self._verified_ms >= VERIFY_INTERVAL_MS:
            self._verified_ms = now_ms
            await streams.callers.verify(self._context)


class GrpcStreams:
    """The call-carrying streams of one server.

    Args:
        interceptors: those of unary calls, starting with the `Boundary`.
    """

    def __init__(
        self, interceptors: Sequence[Interceptor], *, callers: GrpcCallers, budget: RequestBudget, clock: Clock
    ) -> None:
        self.callers = callers
        self.budget = budget
        self.clock = clock
        self.is_draining = False
        self._interceptors = interceptors
        self._readers: set[asyncio.Task[Any]] = set()

    def bind(self, method: str, handler: Handler) -> Handler:
        """Wrap a unary handler, so that its calls are limited and counted as calls of `method`."""
        return intercept_all(self._interceptors, method, handler)

    def open(self, context: Any) -> CallStream:
        """Admit a stream.

        Raises:
            LogClusterError: the caller must authenticate first, or the server is shutting down.
        """
        refusal = self.budget.refusal_of(caller_of(context))
        if isinstance(refusal, ClusterAuthorizationFailed):
            raise ClusterAuthorizationFailed("a stream requires authentication", hint=refusal.hint)
        if refusal is not None:
            raise refusal
        if self.is_draining:
            raise BrokerNotAvailable(SHUTTING_DOWN)
        return CallStream(self, context)

    async def pipeline(self, handler: Handler, context: Any) -> None:
        """Run a call for each encoded message of a stream, and respond in order.

        Calls overlap only from the moment at which the handler calls `CarriedCall.start_next`.
        """
        async with TaskScope("grpc-stream") as scope:
            pipeline = _Pipeline(self, handler, context, scope)
            reader = scope.spawn(pipeline.read(), name="read")
            self._readers.add(reader)
            reader.add_done_callback(self._readers.discard)
            reader.add_done_callback(lambda _: pipeline.end())
            await pipeline.respond()
            if reader.cancelled():
                raise BrokerNotAvailable(SHUTTING_DOWN)
            reader.result()

    def drain(self) -> None:
        """Start no further call. Each stream ends when its running calls have responded."""
        self.is_draining = True
        for reader in self._readers:
            reader.cancel()


class _Pipeline:
    """The calls of one stream that have been read, and whose responses have not been written."""

    def __init__(self, streams: GrpcStreams, handler: Handler, context: Any, scope: TaskScope) -> None:
        self._streams = streams
        self._stream = streams.open(context)
        self._handler = handler
        self._context = context
        self._scope = scope
        self._calls: asyncio.Queue[tuple[asyncio.Task[Outcome], int] | None] = asyncio.Queue()
        self._count = 0
        self._size_bytes = 0
        self._responded = asyncio.Event()

    async def read(self) -> None:
        """Start calls until the requests end or one is refused."""
        while True:
            while self._count >= PIPELINED_CALLS_MAX or self._size_bytes >= PIPELINED_SIZE_BYTES_MAX:
                self._responded.clear()
                await self._responded.wait()
            data = await self._context.read()
            if data is grpc.aio.EOF:
                return
            call = self._start(data)
            size_bytes, data = len(data), None  # an idle stream must not keep its last request
            pause_ms = await call.started
            if pause_ms is None:
                return
            if pause_ms:
                await self._streams.clock.sleep_ms(pause_ms)
            # Nothing is reserved during a read, because a stream may be idle for a long time.
            await self._streams.budget.wait_for_room(call.caller, size_bytes)

    def _start(self, data: bytes) -> CarriedCall:
        request, call = self._handler.request_deserializer(data), CarriedCall(self._context)
        task = self._scope.spawn(self._stream.call(self._handler, request, call), name="call")
        lease = self._streams.budget.charge(call.caller, len(data))
        task.add_done_callback(lambda _: lease.release())
        self._count += 1
        self._size_bytes += len(data)
        self._calls.put_nowait((task, len(data)))
        return call

    def end(self) -> None:
        """No further call follows."""
        self._calls.put_nowait(None)

    async def respond(self) -> None:
        """Write the responses in order, until the last."""
        while (entry := await self._calls.get()) is not None:
            task, size_bytes = entry
            await self._stream.send(await task)
            self._count -= 1
            self._size_bytes -= size_bytes
            self._responded.set()
