"""The wrappers around every handler on every transport: error mapping, deadline cap, concurrency limit, large requests.

`Boundary` is the outermost wrapper. It turns a `LogClusterError` into its status (`wire.status`). Any other exception
becomes INTERNAL with an incident ID, and its text appears only in the node's log. It also handles a stray
`CancelledError`, because grpc.aio (1.85.1) never responds to a call whose handler lets one escape (grpc/grpc issue
29248). The error is re-raised only if the task is really being cancelled; otherwise the caller gets UNAVAILABLE. A
cancellation that the handler swallowed is raised again.

Any other interceptor is an object with `intercept(method, handler) -> handler`, which is called once per method.
`handler` is what the generated code registered, and may be replaced with `replace_behaviour`.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeVar, cast

import grpc

from logcluster.model import errors, limits
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.rpc.callers import caller_of
from logcluster.rpc.large_requests import Unparsed, parse_rest, request_reader, stream_reader
from logcluster.rpc.request_budget import Lease, RequestBudget
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.status import status_from_error

log = get_logger("rpc")

Behaviour = Callable[[Any, Any], Any]
"""A handler: (request or request iterator, context) -> awaitable, or async iterator of responses."""
DirectBehaviour = Callable[[Any, Caller, Callable[[Any], None]], None]
"""`behaviour(request, caller, answer)`: no coroutine; see `answered_directly_by`."""
Servicer = TypeVar("Servicer", bound=Callable[..., Any])
Handler = Any
"""A `grpc.RpcMethodHandler`: behaviours, serializers and the two streaming flags."""
Status = tuple[grpc.StatusCode, str, Any]
"""How a call is aborted: code, message and trailing metadata."""
FREE_OF_SHARES: Final = ("/logcluster.internal.", "/grpc.")
"""How methods begin that are never held back: a late answer to a node or a probe would cost more than it saves."""
PARSED_DIVISOR: Final = 4
"""Parsed requests of tiny entries may take this part of the request budget again, on each port."""
DIRECT_PARTS_MAX: Final = 3_000
"""As many as can be measured in one step. A request that is too small to be measured can have ten times as many."""
CANCELLED_DETAILS: Final = "the handler was cancelled before it responded"


class _TookTooLong(Exception):
    """A handler has not responded within the server's time limit."""


class TooLargeForOneTurn(Exception):
    """A direct behaviour, having done nothing, leaves a request of over `DIRECT_PARTS_MAX` parts to its coroutine."""


class Interceptor(Protocol):
    """Wraps handlers. One object may serve all transports."""

    def intercept(self, method: str, handler: Handler) -> Handler:
        """Return the handler to use for `method` (`/package.Service/Name`), `handler` itself if nothing is to do."""
        ...


class CallMeasure(Protocol):
    """Measures the calls of one method; see `metrics.requests`.

    Attributes:
        request_size_bytes, response_size_bytes: sums over unary messages.
    """

    request_size_bytes: int
    response_size_bytes: int

    def ended(self, code: int, seconds: float) -> None:
        """A call ended with this status so long after it began."""

    def answered(self, seconds: float) -> None:
        """As `ended`, for a unary call that ended well."""


class CallMeasures(Protocol):
    """Provides the measure of each method when the method is bound."""

    def measure_of(self, path: str, *, is_stream: bool) -> CallMeasure: ...


class Shares(Protocol):
    """Limits each caller's share of the event loop. `broker.requests.quotas.Quotas` implements it.

    Attributes:
        is_timing: whether any caller has such a limit.
    """

    is_timing: bool

    async def answer(self, caller: Caller, work: Awaitable[Any], time_remaining_s: Callable[[], float | None]) -> Any:
        """Do the work and return its result, perhaps later."""
        ...


def behaviour_of(handler: Handler) -> Behaviour:
    """Return the one of the four behaviours that the handler's flags name."""
    if handler.response_streaming:
        behaviour = handler.stream_stream if handler.request_streaming else handler.unary_stream
    else:
        behaviour = handler.stream_unary if handler.request_streaming else handler.unary_unary
    return cast(Behaviour, behaviour)


def replace_behaviour(handler: Handler, behaviour: Behaviour) -> Handler:
    """Return a handler like `handler` that runs `behaviour`."""
    if handler.response_streaming:
        make = (
            grpc.stream_stream_rpc_method_handler if handler.request_streaming else grpc.unary_stream_rpc_method_handler
        )
    else:
        make = (
            grpc.stream_unary_rpc_method_handler if handler.request_streaming else grpc.unary_unary_rpc_method_handler
        )
    return make(
        behaviour,
        request_deserializer=handler.request_deserializer,
        response_serializer=handler.response_serializer,
    )


def intercept_all(interceptors: Sequence[Interceptor], method: str, handler: Handler) -> Handler:
    """Wrap a handler; the first interceptor ends up outermost, and has to be a `Boundary`, for `Unparsed` requests."""
    if handler.request_deserializer is not None:
        reader = stream_reader if handler.request_streaming else request_reader
        handler = handler._replace(request_deserializer=reader(handler.request_deserializer))
    for interceptor in reversed(interceptors):
        handler = interceptor.intercept(method, handler)
    return handler


def answered_directly_by(name: str) -> Callable[[Servicer], Servicer]:
    """Mark a unary servicer method: a capable transport may call the method `name` of the same servicer instead.

    That one is no coroutine: `name(request, caller, answer)` calls `answer(response)` once, now or later, and raises
    what the marked method would raise before its first await. It spares a task per call, and callers cannot tell.
    """

    def mark(method: Servicer) -> Servicer:
        method._answered_directly_by = name  # type: ignore[attr-defined]  # a note for `direct_behaviour_of`
        return method

    return mark


def direct_behaviour_of(handler: Handler) -> DirectBehaviour | None:
    """Return what `answered_directly_by` names, for a handler that nothing wraps yet; None without the mark."""
    method = handler.unary_unary
    name = getattr(method, "_answered_directly_by", None)
    return None if name is None else cast(DirectBehaviour, getattr(method.__self__, name))


class Boundary:
    """The outermost interceptor of one server.

    Args:
        calls_max: the limit of concurrent calls over all connections; None leaves it to the transport.
        deadline_ms_max: a unary call without a deadline, or with a later one, is aborted after this time. Streams are
        exempt. shares: runs unary calls while it is timing. turns: shared by all long-running work on this event loop.
    """

    def __init__(
        self,
        *,
        calls_max: int | None = None,
        deadline_ms_max: int = limits.DEADLINE_MS_MAX,
        shares: Shares | None = None,
        turns: LoopBudget | None = None,
    ) -> None:
        self.calls_max = calls_max
        self.shares = shares
        self.deadline_ms_max = deadline_ms_max
        self._turns = turns or LoopBudget()
        self.parsed = RequestBudget(limits.REQUEST_BYTES_DEFAULT // PARSED_DIVISOR)
        """For what requests of tiny entries grow to. In the node's budget, they would wait for their own bytes."""
        self.calls_running = 0
        self.calls_refused = 0
        self.incidents = 0

    def set_request_bytes_max(self, size_bytes: int) -> None:
        """Size the memory for parsed requests in proportion to the node's request budget."""
        self.parsed.resize(size_bytes // PARSED_DIVISOR)

    def intercept(self, method: str, handler: Handler) -> Handler:
        behaviour = behaviour_of(handler)
        if handler.response_streaming:
            return replace_behaviour(handler, self._streaming(method, behaviour))
        if self.shares is not None and not method.startswith(FREE_OF_SHARES):
            behaviour = _sharing(behaviour, self.shares)
        return replace_behaviour(handler, self._single(method, behaviour, is_capped=not handler.request_streaming))

    def statistics(self) -> dict[str, int]:
        return {
            "handlers_running": self.calls_running,
            "handlers_refused": self.calls_refused,
            "incidents": self.incidents,
        }

    def failure(self, method: str, error: Exception) -> Status:
        """What a direct behaviour has raised, as code, message and trailing metadata."""
        return status_from_error(error) if isinstance(error, LogClusterError) else self._incident(method, error)

    def _incident(self, method: str, error: BaseException) -> Status:
        """Log an unexpected error under an id of which only the id leaves this process."""
        self.incidents += 1
        incident = f"{id(self) & 0xFFFF:04x}-{self.incidents}"
        log.error("unexpected_error", incident=incident, method=method, error=repr(error), exc_info=error)
        return status_from_error(errors.UnknownServerError(f"unexpected error, incident {incident}", incident=incident))

    def _single(self, method: str, behaviour: Behaviour, *, is_capped: bool) -> Behaviour:
        deadline_max = self.deadline_ms_max / 1000

        async def run(request: Any, context: Any) -> Any:
            if self.calls_max is not None and self.calls_running >= self.calls_max:
                status = self._overloaded()
            else:
                self.calls_running += 1
                leases: list[Lease] = []
                try:
                    if type(request) is Unparsed:
                        request = await parse_rest(request, self._turns, partial(self._reserve, context, leases))
                    if is_capped:
                        remaining = context.time_remaining()
                        if remaining is None or remaining > deadline_max:
                            return await self._capped(behaviour, request, context)
                    return await behaviour(request, context)
                except (Exception, asyncio.CancelledError) as error:
                    known = self._status_of(method, error, context)
                    if known is None:
                        raise
                    status = known
                finally:
                    self.calls_running -= 1
                    if leases:
                        leases[0].release()
            request = None  # see `_status_of`
            return await context.abort(*status)

        return run

    async def _reserve(self, context: Any, leases: list[Lease], size_bytes: int) -> None:
        granted = asyncio.Event()
        lease = self.parsed.reserve(caller_of(context), size_bytes, on_granted=granted.set, on_stalled=granted.set)
        lease.is_arriving = False
        leases.append(lease)
        if not lease.is_granted:
            await granted.wait()

    def _streaming(self, method: str, behaviour: Behaviour) -> Behaviour:
        is_generator = inspect.isasyncgenfunction(behaviour)

        async def run(request: Any, context: Any) -> None:
            if self.calls_max is not None and self.calls_running >= self.calls_max:
                status = self._overloaded()
            else:
                self.calls_running += 1
                try:
                    if type(request) is Unparsed:
                        request = await parse_rest(request, self._turns)
                    produced = behaviour(request, context)
                    if is_generator or hasattr(produced, "__aiter__"):
                        await _write_all(produced, context)
                    else:
                        await produced
                    return
                except (Exception, asyncio.CancelledError) as error:
                    known = self._status_of(method, error, context)
                    if known is None:
                        raise
                    status = known
                finally:
                    self.calls_running -= 1
            request = None  # see `_status_of`
            await context.abort(*status)

        return run

    async def _capped(self, behaviour: Behaviour, request: Any, context: Any) -> Any:
        timer = asyncio.timeout(self.deadline_ms_max / 1000)
        try:
            async with timer:
                return await behaviour(request, context)
        except TimeoutError:
            if timer.expired():
                raise _TookTooLong from None
            raise

    def _overloaded(self) -> Status:
        self.calls_refused += 1
        return status_from_error(errors.Overloaded(calls_max=self.calls_max))

    def _status_of(self, method: str, error: BaseException, context: Any) -> Status | None:
        """What `error` stands for; None if `error` itself must travel on.

        The call is aborted when `error` is gone and the request forgotten: grpc.aio keeps what `abort` raises in a
        cycle, and with it all that the frames on its way hold, until the collector looks for cycles. That is rare.
        """
        if isinstance(error, grpc.aio.AbortError | grpc.aio.InternalError):
            # The second is what a write raises whose caller has gone; grpc.aio knows what to do with it.
            return None
        if isinstance(error, asyncio.CancelledError):
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                return None
            # Not this call was cancelled, something it waited for was; the outcome is unknown.
            return grpc.StatusCode.UNAVAILABLE, CANCELLED_DETAILS, ()
        if isinstance(error, _TookTooLong):
            return grpc.StatusCode.DEADLINE_EXCEEDED, f"the server's limit is {self.deadline_ms_max} ms", ()
        if isinstance(error, LogClusterError):
            return status_from_error(error)
        if isinstance(error, NotImplementedError) and context.code() in {
            grpc.StatusCode.UNIMPLEMENTED,
            grpc.StatusCode.UNIMPLEMENTED.value[0],
        }:
            # A method that the servicer leaves to the generated base class.
            return grpc.StatusCode.UNIMPLEMENTED, "Method not implemented!", ()
        return self._incident(method, error)


def _sharing(behaviour: Behaviour, shares: Shares) -> Behaviour:
    def run(request: Any, context: Any) -> Awaitable[Any]:
        work: Awaitable[Any] = behaviour(request, context)
        return shares.answer(caller_of(context), work, context.time_remaining) if shares.is_timing else work

    return run


async def _write_all(responses: AsyncIterator[Any], context: Any) -> None:
    """Write what an async generator yields; it is closed also when this task is cancelled or the write fails."""
    try:
        async for response in responses:
            await context.write(response)
    finally:
        close: Callable[[], Awaitable[None]] | None = getattr(responses, "aclose", None)
        if close is not None:
            await close()


class GrpcInterceptor(grpc.aio.ServerInterceptor):
    """Runs our interceptors in a grpc.aio server."""

    def __init__(self, interceptors: Sequence[Interceptor]) -> None:
        self._interceptors = tuple(interceptors)
        self._handlers: dict[str, tuple[Handler, Handler]] = {}

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Handler:
        handler = await continuation(handler_call_details)
        if handler is None:
            return None
        method = handler_call_details.method
        if isinstance(method, bytes):
            method = method.decode()
        known = self._handlers.get(method)
        if known is None or known[0] is not handler:
            # Methods are those of registered services, so this table is bounded by them.
            known = (handler, intercept_all(self._interceptors, method, handler))
            self._handlers[method] = known
        return known[1]
