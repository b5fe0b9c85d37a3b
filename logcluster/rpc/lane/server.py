"""The server side of the lane. It serves what the generated `add_…Servicer_to_server` functions register.

Handlers run as tasks that belong to the connection of their call. `calls` holds a call until its handler exits, so the
limit on open calls also covers handlers that are slow to notice a cancellation. (This registry replaces a `TaskScope`,
which costs 1.4 µs more per task.) A handler is cancelled when its caller cancels, its connection closes, its deadline
passes or the server's grace period expires.
"""

from __future__ import annotations

import asyncio
import ssl as ssl_module
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import grpc

from logcluster.core.rights.pools import Pool
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.model import errors
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.probes import probe
from logcluster.rpc.admission import Connected
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.interceptors import (
    Boundary,
    CallMeasures,
    Interceptor,
    behaviour_of,
    direct_behaviour_of,
    intercept_all,
)
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.call_details import CallDetails
from logcluster.rpc.lane.connection_slots import NODES_ONLY, PROOF, ConnectionSlots, connection_limit_error
from logcluster.rpc.lane.context import BoundMethod
from logcluster.rpc.lane.network import LaneNetwork, LaneOptions, Listener, TcpNetwork
from logcluster.rpc.lane.rounds import Rounds
from logcluster.rpc.lane.server_connection import ServerConnection, error_status
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit

StatusCode = grpc.StatusCode
REFUSALS_TOLD_INTERVAL_MS: Final = 60_000

log = get_logger("rpc")


class LaneServer:
    """Serves registered services over the lane.

    Args:
        interceptors: outermost first, all of them inside the `Boundary`.
        calls_max: the limit of open calls per connection. A further call is rejected with RESOURCE_EXHAUSTED.
        ssl: the server context, or None for plain TCP.
        name: identifies the server in the error for a client that exceeds the connection limit.
        boundary: error mapping and limits; by default one with default limits.
        connected: called with the address of each new client; see `admission.Connected`.
        guard: called with the caller and the path before a connection's first call of a method. An error that it raises
            is the response to all calls of that method.
        network: TCP by default; the simulator provides its own.
        certificates: maps certificates to principals.
        budget: memory for requests, shared with the node's other ports.
    """

    def __init__(  # noqa: PLR0913 - everything that a port has
        self,
        *,
        clock: Clock,
        interceptors: Sequence[Interceptor] = (),
        calls_max: int | None = None,
        ssl: ssl_module.SSLContext | None = None,
        name: str = "the server",
        boundary: Boundary | None = None,
        connected: Connected = lambda address: 0,
        guard: Callable[[Caller, str], None] = lambda caller, path: None,
        options: LaneOptions | None = None,
        network: LaneNetwork | None = None,
        certificates: Certificates | None = None,
        budget: RequestBudget | None = None,
        shared: SharedConnections | None = None,
    ) -> None:
        self.budget = budget or RequestBudget()
        self.options = options = (options or LaneOptions()).of_server(calls_max)
        self.name = name
        self.slots: ConnectionSlots[ServerConnection] = ConnectionSlots(
            clients_max=options.connections_max,
            nodes_max=options.node_connections_max,
            newcomers_max=options.newcomers_max,
            shared=shared,
        )
        self.boundary = boundary or Boundary()
        self.connected = connected
        self.guard = guard
        self.certificates = certificates or Certificates()
        self.certificates.on_blocked(self._look_at_certificates)
        self.is_stopping = False
        self._is_stopped = False
        self.calls_total = 0
        self.calls_refused = 0
        self.connections_total = 0
        self.overloaded_status = error_status(errors.Overloaded(calls_max=options.calls_max))
        self.stopping_status = error_status(errors.ShuttingDown())
        self.full_status = error_status(connection_limit_error(name, self.slots.limit))
        self.measures: CallMeasures | None = None
        """To be set before the first call: methods are bound to their measures once."""
        self.buffers: Pool | None = None
        """Counts the output that clients have not read. The node sets this and the next two."""
        self.has_shares: Callable[[], bool] = bool
        self.on_limit: Callable[[str, str], None] = lambda _limit, _user: None
        self._clock = clock
        self._interceptors = (self.boundary, *interceptors)
        self._ssl = ssl
        self._network = network or TcpNetwork()
        self._listeners: list[Listener] = []
        self._connections: dict[ServerConnection, None] = {}
        self._rounds: Rounds[ServerConnection] = Rounds(options.life_interval_ms, ServerConnection.show_life)
        self.direct_calls = 0
        """Open calls that run without a task."""
        self._running: dict[asyncio.Task[None], None] = {}
        self._registered: dict[str, Any] = {}
        self._generic: list[Any] = []
        self._bound: dict[str, BoundMethod] = {}
        self.idle_waiters: list[asyncio.Future[None]] = []
        self._refusals_told = LogRateLimit(clock, REFUSALS_TOLD_INTERVAL_MS)

    # What the generated code calls.

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Sequence[Any]) -> None:
        self._generic.extend(generic_rpc_handlers)

    def add_registered_method_handlers(self, service_name: str, method_handlers: dict[str, Any]) -> None:
        for method, handler in method_handlers.items():
            self._registered[f"/{service_name}/{method}"] = handler

    # Life.

    async def start(self, host: str, port: int, *, is_external: bool = False) -> int:
        """Listen and return the bound port; may be called for several addresses, which share all limits.

        Args:
            is_external: marks the callers of this port; see `Caller.is_external`.

        Raises:
            OSError: the address cannot be bound.
        """
        accept = partial(ServerConnection, self, is_external=is_external)
        listener = await self._network.listen(accept, host, port, ssl_context=self._ssl)
        self._listeners.append(listener)
        return listener.port

    async def stop(self, grace_ms: int) -> None:
        """Refuse new calls, wait up to `grace_ms` for the open ones, cancel the rest and close. Idempotent.

        Cancellation: the server stays stopping; call again with 0 to finish at once.
        """
        self.is_stopping = True
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()
        for connection in list(self._connections):
            if connection.is_ready and not connection.is_closed:
                connection.send(frames.GOAWAY, 0, b"shutting down")
        if grace_ms > 0 and (self._running or self.direct_calls):
            loop = asyncio.get_running_loop()
            waiter: asyncio.Future[None] = loop.create_future()
            self.idle_waiters.append(waiter)
            timer = loop.call_later(grace_ms / 1000, _wake, waiter)
            try:
                await waiter
            finally:
                timer.cancel()
        for connection in list(self._connections):
            for call in list(connection.calls.values()):
                call.stop_now(StatusCode.UNAVAILABLE, "the server is shutting down")
            connection.close()
        self._is_stopped = True
        while self._running:
            await asyncio.wait(list(self._running))

    def statistics(self) -> dict[str, int]:
        """Counts since the start, and what is open now."""
        return {
            "connections": len(self._connections),
            "connections_total": self.connections_total,
            "connections_refused": self.slots.refused_total,
            "client_connections": self.slots.clients,
            "calls_open": sum(len(connection.calls) for connection in self._connections),
            "calls_total": self.calls_total,
            "calls_refused": self.calls_refused,
            **self.boundary.statistics(),
        }

    # What connections use.

    def method(self, path: str) -> BoundMethod | None:
        """Return the wrapped handler of a method path, or None."""
        bound = self._bound.get(path)
        if bound is None:
            handler = self._registered.get(path)
            if handler is None:
                details = CallDetails(path)
                handler = next((found for one in self._generic if (found := one.service(details)) is not None), None)
            if handler is None:
                return None
            # Only the boundary knows how to surround a call without a task.
            direct = direct_behaviour_of(handler) if len(self._interceptors) == 1 else None
            bound = BoundMethod(path, intercept_all(self._interceptors, path, handler), behaviour_of, direct)
            if self.measures is not None:
                bound.measure_with(self.measures)
            self._bound[path] = bound
        return bound

    def run(self, work: Any) -> asyncio.Task[None]:
        """Start a handler task; it stays in the registry until `finished`."""
        task: asyncio.Task[None] = asyncio.get_running_loop().create_task(work)
        self._running[task] = None
        return task

    def finished(self, task: asyncio.Task[None] | None) -> None:
        if task is not None:
            self._running.pop(task, None)
        if self.idle_waiters and not self._running and not self.direct_calls:
            for waiter in self.idle_waiters:
                _wake(waiter)
            self.idle_waiters.clear()

    def connection_opened(self, connection: ServerConnection) -> None:
        """Count a connection whose transport is there."""
        self.connections_total += 1
        self._connections[connection] = None
        self._rounds.add(connection)
        if self._is_stopped:
            connection.fail(ConnectionAbortedError("the server has stopped"))
            return
        displaced = self.slots.arrived(connection)
        if displaced is not None:
            self._tell_refusals()
            displaced.fail(frames.FrameError("too many connections"))

    def admits(self, connection: ServerConnection, path: str) -> bool:
        """Whether there is a slot for a connection that calls this method."""
        user = connection.caller.principal
        has_share = user != ANONYMOUS and not path.startswith((PROOF, NODES_ONLY)) and self.has_shares()
        if has_share and (displaced := self.slots.displaced_by(connection)) is not None:
            displaced.fail(frames.FrameError("too many connections"))
        is_admitted = self.slots.admits(connection, path)
        if is_admitted and has_share and not self.slots.assign(connection, user):
            self.on_limit("listeners.connections_max", user)
            is_admitted = self.slots.is_rescue(path)
        if not is_admitted:
            probe("lane.server.no_place")
            self._tell_refusals()
        return is_admitted

    def set_connections_max(self, connections_max: int) -> None:
        """Change the limit of client connections. Those that are open stay open."""
        self.slots.clients_max = connections_max
        self.full_status = error_status(connection_limit_error(self.name, self.slots.limit))

    def _tell_refusals(self) -> None:
        if self._refusals_told.is_due():
            refused, limit = self.slots.refused_total, self.slots.limit
            log.warning("connections_refused", refused_total=refused, connections_max=limit)

    def _look_at_certificates(self) -> None:
        for connection in list(self._connections):
            connection.look_at_certificate()

    def rights_changed(self) -> None:
        """Ask again what every peer may call."""
        for connection in self._connections:
            connection.bind_again()

    def connection_closed(self, connection: ServerConnection) -> None:
        self._connections.pop(connection, None)
        self._rounds.remove(connection)
        self.slots.left(connection)


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
