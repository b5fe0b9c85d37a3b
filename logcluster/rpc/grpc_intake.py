"""Applies the request budget to gRPC, which reads a whole message at once and does not report its size in advance.

`GrpcForwarder` limits unauthenticated callers by counting the bytes of their connections; this module reports to it
which connections have authenticated and which have open calls. For other callers, a request reserves the size of the
largest earlier request of its method and connection before it is read, and is charged its real size afterwards.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

import grpc

from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError, Overloaded
from logcluster.model.limits import FRAME_SIZE_BYTES_MAX, KIB
from logcluster.rpc.callers import caller_of
from logcluster.rpc.grpc_forwarder import Link
from logcluster.rpc.interceptors import Behaviour, Handler, behaviour_of, replace_behaviour
from logcluster.rpc.request_budget import STALLED, Lease, RequestBudget
from logcluster.wire.status import status_from_error

COUNTED_SIZE_BYTES_MIN: Final = 128 * KIB
BULK_METHODS: Final = (
    "/logcluster.v1.DataService/Produce",
    "/logcluster.v1.MessagingService/Send",
    "/logcluster.v1.MessagingService/SendBatches",
)
"""Their first request on a connection is assumed to have the largest possible size."""
SIZES_REMEMBERED_MAX: Final = 20_000


class GrpcLinks:
    """The outermost interceptor: counts the open calls of connections that have not authenticated."""

    def __init__(self) -> None:
        self.by_port: dict[int, Link] = {}
        """The forwarder's connections, by the local port from which the server sees them come."""

    def link_of(self, context: Any) -> Link | None:
        """The forwarded connection of a call."""
        port = context.peer().rpartition(":")[2] if self.by_port else ""
        return self.by_port.get(int(port)) if port.isdecimal() else None

    def intercept(self, method: str, handler: Handler) -> Handler:
        """See `Interceptor`."""
        behaviour = behaviour_of(handler)

        async def run(requests: Any, context: Any) -> Any:
            link = self.link_of(context)
            if link is None or link.is_authenticated:
                return await behaviour(requests, context)
            link.call_began()
            try:
                return await behaviour(requests, context)
            finally:
                link.call_ended()

        return replace_behaviour(handler, run)


class GrpcIntake:
    """An interceptor between `GrpcCallers` and the `Boundary`: reads a request once its caller is known."""

    def __init__(self, budget: RequestBudget, links: GrpcLinks) -> None:
        self._budget = budget
        self._links = links
        self._sizes: OrderedDict[tuple[str, str], int] = OrderedDict()

    def intercept(self, method: str, handler: Handler) -> Handler:
        """Register every method as a stream of requests, which is the same on the wire and is not read in advance."""
        behaviour, deserialize = behaviour_of(handler), handler.request_deserializer
        if not handler.request_streaming:
            behaviour, deserialize = self._reading(method, behaviour), _with_size(deserialize)
        make: Any = (
            grpc.stream_stream_rpc_method_handler
            if handler.response_streaming
            else grpc.stream_unary_rpc_method_handler
        )
        return make(
            self._limited(behaviour), request_deserializer=deserialize, response_serializer=handler.response_serializer
        )

    def _limited(self, behaviour: Behaviour) -> Behaviour:
        async def run(requests: Any, context: Any) -> Any:
            link = self._links.link_of(context)
            if link is None or link.is_authenticated:
                return await behaviour(requests, context)
            refusal = self._budget.refusal_of(caller_of(context))
            if refusal is None:
                link.authenticated()
                return await behaviour(requests, context)
            timer = asyncio.timeout(None)
            try:
                async with timer:
                    link.unauthenticated_calls[timer] = None
                    return await behaviour(requests, context)
            except TimeoutError:
                if not timer.expired():
                    raise
            finally:
                link.unauthenticated_calls.pop(timer, None)
            return await context.abort(*status_from_error(refusal))

        return run

    def _reading(self, method: str, behaviour: Behaviour) -> Behaviour:
        first_size_bytes = FRAME_SIZE_BYTES_MAX if method in BULK_METHODS else 0

        async def run(_requests: Any, context: Any) -> Any:
            try:
                request, size_bytes, lease = await self._read(method, context, first_size_bytes)
            except LogClusterError as error:
                return await context.abort(*status_from_error(error))
            try:
                work = behaviour(request, context)
                request = None  # grpc.aio keeps the frames of an aborted call
                return await work
            finally:
                if lease is not None:
                    lease.release()
                if (link := self._links.link_of(context)) is not None and not link.is_authenticated:
                    link.answered(size_bytes)

        return run

    async def _read(self, method: str, context: Any, first_size_bytes: int) -> tuple[Any, int, Lease | None]:
        """The only request of a call, its size, and its lease if it is large.

        Raises:
            Overloaded: it did not arrive in time while others waited for memory.
            InvalidRequest: the call has no request.
        """
        key, caller = (context.peer(), method), caller_of(context)
        known_bytes = self._sizes.get(key)
        expected_bytes = first_size_bytes if known_bytes is None else known_bytes
        if expected_bytes < COUNTED_SIZE_BYTES_MIN or self._is_limited(context):
            return self._account(key, caller, await context.read())
        granted, timer = asyncio.Event(), asyncio.timeout(None)
        reserved = self._budget.reserve(
            caller, expected_bytes, on_granted=granted.set, on_stalled=lambda: self._evict(timer)
        )
        try:
            async with timer:
                if not reserved.is_granted:
                    await granted.wait()
                return self._account(key, caller, await context.read())
        except TimeoutError:
            raise Overloaded(STALLED) from None
        finally:
            reserved.release()

    def _is_limited(self, context: Any) -> bool:
        """Whether the forwarder limits the call; unauthenticated callers must not take the memory of others."""
        link = self._links.link_of(context)
        return link is not None and not link.is_authenticated

    def _evict(self, timer: asyncio.Timeout) -> None:
        if not timer.expired():
            self._budget.evictions_total += 1
            timer.reschedule(0)

    def _account(self, key: tuple[str, str], caller: Caller, read: Any) -> tuple[Any, int, Lease | None]:
        if read is grpc.aio.EOF:
            raise InvalidRequest("the call contains no request message")
        size_bytes, request = read
        if size_bytes < COUNTED_SIZE_BYTES_MIN and key[1] not in BULK_METHODS:
            return request, size_bytes, None
        self._sizes[key] = max(size_bytes, self._sizes.pop(key, 0))
        if len(self._sizes) > SIZES_REMEMBERED_MAX:
            self._sizes.popitem(last=False)
        lease = self._budget.charge(caller, size_bytes) if size_bytes >= COUNTED_SIZE_BYTES_MIN else None
        return request, size_bytes, lease


def _with_size(deserialize: Callable[[bytes], Any] | None) -> Callable[[bytes], tuple[int, Any]]:
    return lambda data: (len(data), data if deserialize is None else deserialize(data))
