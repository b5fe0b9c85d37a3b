"""Shares the connections, running calls and unread responses of the gRPC port between users."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from logcluster.core.rights.pools import Pool, may_take_slot
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import Disconnected, LogClusterError, Overloaded
from logcluster.model.limits import KIB, RELAYED_DESCRIPTORS
from logcluster.rpc.callers import caller_of
from logcluster.rpc.grpc_forwarder import Link
from logcluster.rpc.grpc_intake import GrpcLinks
from logcluster.rpc.interceptors import Handler, behaviour_of, replace_behaviour
from logcluster.rpc.lane.connection_slots import ConnectionSlots, connection_limit_error
from logcluster.rpc.read_progress import ReadProgress
from logcluster.rpc.request_budget import STALL_CHECK_INTERVAL_MS
from logcluster.wire.status import status_from_error

COUNTED_SIZE_BYTES_MIN: Final = 16 * KIB


class GrpcShares:
    """An interceptor after `GrpcCallers`. It needs relayed connections, because gRPC cannot close a single one.

    Attributes:
        buffers, has_shares, on_limit: set by the node, as for `LaneServer`.
    """

    def __init__(
        self, links: GrpcLinks, *, connections_max: int, calls_max: int, shared: SharedConnections | None = None
    ) -> None:
        self.buffers: Pool | None = None
        self.has_shares: Callable[[], bool] = bool
        self.on_limit: Callable[[str, str], None] = lambda _limit, _user: None
        self._links = links
        self._slots: ConnectionSlots[Link] = ConnectionSlots(
            clients_max=connections_max, nodes_max=0, shared=shared, descriptors_each=RELAYED_DESCRIPTORS
        )
        self._free_calls = self._calls_max = calls_max
        self._calls: Counter[str] = Counter()

    def admit(self, link: Link) -> bool:
        """Give a new connection a slot, if necessary that of the oldest one without a user."""
        self._slots.arrived(link)
        if self.has_shares() and (displaced := self._slots.displaced_by(link)) is not None:
            displaced.evict()
            self.remove(displaced)
        return self._slots.admits(link, "")

    def remove(self, link: Link) -> None:
        self._slots.left(link)

    def intercept(self, method: str, handler: Handler) -> Handler:
        """See `Interceptor`. Responses are serialized here, to learn their size."""
        behaviour, serializer = behaviour_of(handler), handler.response_serializer

        def serialize(response: Any) -> Any:
            return response if serializer is None or type(response) is bytes else serializer(response)

        async def run(requests: Any, context: Any) -> Any:
            link = self._links.link_of(context) if self.has_shares() else None
            if link is None or (caller := caller_of(context)).is_node:
                return await behaviour(requests, context)
            try:
                _at_end_of_call(self._begin_call(link, caller.principal))
                hold = partial(self._hold, link, caller.principal)
                if handler.response_streaming:
                    return await behaviour(requests, _CountingContext(context, serialize, hold))
                if (response := await behaviour(requests, context)) is not None:
                    response = serialize(response)
                    if (unread := hold(len(response))) is not None:
                        _at_end_of_call(unread.release)
                return response
            except LogClusterError as error:
                response, status = None, status_from_error(error)  # grpc.aio keeps the frames of an aborted call
            return await context.abort(*status)

        return replace_behaviour(handler._replace(response_serializer=serialize), run)

    def _begin_call(self, link: Link, user: str) -> Callable[[], None]:
        """Count a call and its connection, and return the function that ends the call. Raises at either share."""
        if user != ANONYMOUS and not self._slots.assign(link, user):
            self.on_limit("listeners.connections_max", user)
            raise connection_limit_error("the gRPC port", self._slots.limit)
        if not may_take_slot(held=self._calls[user], remaining=self._free_calls, total=self._calls_max):
            self.on_limit("grpc_calls", user)
            raise Overloaded(f"user {user!r} has reached its share of the running gRPC calls")
        self._count_call(user, 1)
        return partial(self._count_call, user, -1)

    def _count_call(self, user: str, change: int) -> None:
        self._free_calls -= change
        if count := self._calls.pop(user, 0) + change:
            self._calls[user] = count

    def _hold(self, link: Link, user: str, size_bytes: int) -> _UnreadResponse | None:
        """Count a large response. Raises `Disconnected` if its user is far above the share."""
        pool = self.buffers
        if pool is None or size_bytes < COUNTED_SIZE_BYTES_MIN:
            return None
        if pool.held_by(user) > 2 * pool.share_bytes:
            self.on_limit(pool.limit, user)
            raise Disconnected("the response was dropped because the user's clients have not read earlier responses")
        return _UnreadResponse(pool, user, size_bytes, link, self.on_limit)


class _UnreadResponse:
    """Counts in the pool until `release`. Its connection is closed if it stalls while its user has no room."""

    def __init__(
        self, pool: Pool, user: str, size_bytes: int, link: Link, on_limit: Callable[[str, str], None]
    ) -> None:
        self._pool, self._user, self._size_bytes, self._link, self._on_limit = pool, user, size_bytes, link, on_limit
        self._progress = ReadProgress()
        pool.add(user, size_bytes)
        self._check_later()

    def release(self) -> None:
        self._timer.cancel()
        self._pool.add(self._user, -self._size_bytes)
        self._size_bytes = 0

    def _check_later(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(STALL_CHECK_INTERVAL_MS / 1000, self._check, self._link.sent_bytes)

    def _check(self, sent_bytes: int) -> None:
        is_stalled = not self._progress.check(self._link.sent_bytes - sent_bytes)
        if is_stalled and not self._pool.fits(self._user, 1):
            self._on_limit(self._pool.limit, self._user)
            self._link.evict()
            self.release()
        else:
            self._check_later()


class _CountingContext:
    """The context of a stream, which counts each response while flow control holds it back."""

    def __init__(
        self, context: Any, serialize: Callable[[Any], bytes], hold: Callable[[int], _UnreadResponse | None]
    ) -> None:
        self._context, self._serialize, self._hold = context, serialize, hold

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    async def write(self, response: Any) -> None:
        data = self._serialize(response)
        unread = self._hold(len(data))
        try:
            await self._context.write(data)
        finally:
            if unread is not None:
                unread.release()


def _at_end_of_call(callback: Callable[[], None]) -> None:
    """grpc.aio sends a unary response in the handler's task, after the handler has returned."""
    task = asyncio.current_task()
    assert task is not None, "a handler runs in a task"
    task.add_done_callback(lambda _: callback())
