"""One HTTP connection. It serves one request at a time, and the next only when the client has taken the response.

A signature covers the body, so it cannot be checked earlier. Until a connection has sent a valid request, its memory
counts in the pool of unauthenticated connections. Afterwards, large bodies reserve theirs from the request budget.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, Literal, TypeAlias, cast

from logcluster.api.client_ports import ClientSocket, peer_of
from logcluster.api.cloud.exchanges import Exchange
from logcluster.api.cloud.ports import Origin
from logcluster.api.cloud.reader import BODY_BYTES_MAX, HttpRefusal, RequestReader
from logcluster.broker.health.isolation import ISOLATED
from logcluster.core.cloud.http import Request, Response
from logcluster.model.caller import Caller
from logcluster.model.errors import Overloaded
from logcluster.model.limits import KIB
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.rpc.request_budget import EVICTED, STALLED, Lease
from logcluster.runtime.cpu_time import CpuTimer

if TYPE_CHECKING:
    from logcluster.api.cloud.listener import CloudListener

CHECK_INTERVAL_MS: Final = 1_000
"""Deadlines are counted in checks rather than timed, so that a stalled broker does not blame its clients."""
REQUEST_TIMEOUT_MS: Final = 10_000
"""For a request to arrive, or a response to be taken. Each `PROGRESS_BYTES` of a body stop the count for a check."""
PROGRESS_BYTES: Final = 16 * KIB
IDLE_TIMEOUT_MS: Final = 120_000
"""Longer than the usual 60 s of a load balancer, which should be the one to close."""
MEMORY_TIMEOUT_MS: Final = 30_000
LINGER_TIMEOUT_MS: Final = 2_000
UNRESERVED_BYTES_MAX: Final = 64 * KIB
WRITE_BUFFER_BYTES: Final = 16 * KIB

_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_UNREAD: Final = Request("", "/", "", {}, b"")

Stage: TypeAlias = Literal["paused", "idle", "reading", "reserving", "serving", "writing", "closing"]


class CloudConnection(LaneProtocol):
    """Created by the listener for each client."""

    __slots__ = (
        "_caller", "_certificate", "_checked_bytes", "_exchange", "_has_ended_input", "_head_bytes", "_held_bytes",
        "_is_external", "_is_full", "_is_last", "_is_lost", "_lease", "_listener", "_origin", "_reader",
        "_remaining_ms", "_socket", "_stage", "_wake",
    )  # fmt: skip

    def __init__(self, listener: CloudListener, *, is_external: bool) -> None:
        self._listener = listener
        self._is_external = is_external
        self._reader = RequestReader()
        self._stage: Stage = "idle"
        self._remaining_ms = REQUEST_TIMEOUT_MS
        self._caller: Caller | None = None
        """The last known sender; None while the connection is unauthenticated."""
        self._exchange: Exchange | None = None
        self._lease: Lease | None = None
        self._wake: asyncio.Handle | None = None
        self._checked_bytes = self._held_bytes = self._head_bytes = 0
        self._has_ended_input = self._is_full = self._is_last = self._is_lost = False

    @property
    def is_busy(self) -> bool:
        """Whether a request is being served, or its response has not been sent."""
        return self._exchange is not None or self._unsent_bytes() > 0

    # The transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        services = self._listener.services
        self._socket = ClientSocket(cast(asyncio.Transport, transport), WRITE_BUFFER_BYTES)
        peer, self._certificate = peer_of(transport, "sqs", is_external=self._is_external)
        caller = services.certificates.caller(self._certificate, listener=peer.listener, address=peer.address)
        self._origin = Origin(caller._replace(is_external=peer.is_external), peer.is_encrypted)
        if not self._listener.ports.admit(self):
            self.abort()
            return
        try:
            wait_ms = services.quotas.connected(peer.address)
        except Overloaded:
            self.abort()
            return
        if services.budget.refusal_of(self._origin.caller) is None:
            self._caller = self._origin.caller
        if wait_ms:
            self._pause(wait_ms)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._listener.space

    def buffer_updated(self, nbytes: int) -> None:
        if self._stage != "closing":
            self._reader.pending += self._listener.space[:nbytes]
            self._advance()

    def eof_received(self) -> bool:
        self._has_ended_input = True
        if self._exchange is not None:
            self._exchange.interrupt()
        if self._stage == "closing":
            return False
        self._advance()
        return not self._origin.is_encrypted  # the client may still read responses

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = True
        self._stop_reading()
        if self._exchange is not None:
            self._exchange.interrupt()
        else:
            self._listener.ports.remove(self)

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        if self._stage == "writing":
            self._pause(0)  # a transport must not be closed from within this callback

    # Reading

    def _advance(self) -> None:
        """Read as much of the next request as has arrived, and start to serve it if it is complete."""
        reader = self._reader
        if self._stage in {"idle", "reading"}:
            try:
                request = self._read() if reader.pending or reader.head is not None else None
            except HttpRefusal as refusal:
                self._refuse(refusal.status, refusal.message)
                return
            if request is not None:
                self._start(request)
            elif self._has_ended_input and (self._lease is None or self._lease.is_granted):
                self._close()
                return
        self._socket.set_reading(len(reader.pending) < UNRESERVED_BYTES_MAX)
        if self._stage != "serving" or reader.pending or self._held_bytes:
            self._count_unauthenticated()

    def _read(self) -> Request | None:
        reader = self._reader
        if self._stage == "idle":
            self._enter("reading", REQUEST_TIMEOUT_MS)
        if reader.head is None:
            pending_bytes = len(reader.pending)
            if reader.read_head() is None:
                return None
            self._head_bytes = pending_bytes - len(reader.pending)
            if not self._reserve():
                return None
            self._invite_body()
        request = reader.read_body()
        if request is None:
            self._reserve()
        if self._lease is not None:
            self._lease.received_bytes, self._lease.is_arriving = reader.received_bytes, request is None
        return request

    def _invite_body(self) -> None:
        reader = self._reader
        is_awaited = reader.head is not None and reader.head.headers.get("expect", "").lower() == "100-continue"
        if is_awaited and not (reader.pending or reader.received_bytes):
            self._socket.transport.write(_CONTINUE)

    # Serving

    def _start(self, request: Request) -> None:
        listener, size_bytes = self._listener, len(request.body)
        if listener.services.is_isolated():
            self._refuse(503, ISOLATED, request)
            return

        def identified(caller: Caller) -> None:
            self._caller = caller
            if self._lease is None and size_bytes > UNRESERVED_BYTES_MAX:
                self._lease = listener.services.budget.charge(caller, size_bytes)

        self._stage = "serving"
        self._is_last |= not self._reader.is_persistent
        self._exchange = Exchange(identified, is_interrupted=self._has_ended_input)
        listener.exchanges[listener.scope.spawn(self._serve(request), name="request")] = self._exchange

    async def _serve(self, request: Request) -> None:
        listener, quotas, wait_ms = self._listener, self._listener.services.quotas, 0
        try:
            work = listener.respond(request, self._origin, self._certificate)
            if quotas.is_timing:
                timer = CpuTimer(work, quotas.processor)
                response = await timer
                wait_ms = quotas.requested(self._caller or self._origin.caller, timer.seconds)
            else:
                response = await work
        finally:
            del listener.exchanges[asyncio.current_task()]
            self._exchange = None
            self._release()
            if self._is_lost:  # until now it counted, so that the limit also bounds the running requests
                listener.ports.remove(self)
        if self._stage == "closing":
            return
        self._write(response, request)
        if self._is_last:
            self._close()
        elif self._is_full:
            self._enter("writing", REQUEST_TIMEOUT_MS)
            self._count_unauthenticated()
        elif wait_ms:
            self._pause(wait_ms)
        else:
            self._resume()

    def _write(self, response: Response, request: Request) -> None:
        if not self._socket.transport.is_closing():
            head = self._listener.head_of(response, is_last=self._is_last)
            self._socket.transport.write(head if request.method == "HEAD" else head + response.body)

    def _unsent_bytes(self) -> int:
        try:
            return self._socket.transport.get_write_buffer_size()
        except AttributeError:  # asyncio's TLS transport raises it once it is closed
            return 0

    def _pause(self, wait_ms: int) -> None:
        self._stage = "paused"
        self._wake = asyncio.get_running_loop().call_later(wait_ms / 1000, self._resume)

    def _resume(self) -> None:
        self._enter("idle", REQUEST_TIMEOUT_MS if self._caller is None else IDLE_TIMEOUT_MS)
        if self._reader.pending or self._has_ended_input or self._held_bytes:
            self._advance()

    # Memory

    def _reserve(self) -> bool:
        """Return whether the body may be read. A chunked one reserves the maximum, but only when it proves large."""
        reader = self._reader
        if self._lease is not None or self._caller is None:
            return True
        if max(reader.declared_bytes, reader.received_bytes) <= UNRESERVED_BYTES_MAX:
            return True
        self._lease = self._listener.services.budget.reserve(
            self._caller, reader.declared_bytes or BODY_BYTES_MAX, on_granted=self._granted, on_stalled=self._stalled
        )
        if not self._lease.is_granted:
            self._enter("reserving", MEMORY_TIMEOUT_MS)
        return self._lease.is_granted

    def _granted(self) -> None:
        self._enter("reading", REQUEST_TIMEOUT_MS)
        self._invite_body()
        self._wake = asyncio.get_running_loop().call_soon(self._advance)

    def _release(self) -> None:
        if self._lease is not None:
            self._lease.release()
            self._lease = None

    def _count_unauthenticated(self) -> None:
        reader, size_bytes = self._reader, 0
        if self._caller is None:
            size_bytes = len(reader.pending) + self._unsent_bytes()
            if reader.head is not None:
                size_bytes += self._head_bytes + reader.received_bytes
        self._hold(size_bytes)

    def _hold(self, size_bytes: int) -> None:
        if size_bytes or self._held_bytes:
            self._held_bytes = size_bytes
            self._listener.services.budget.unauthenticated.hold(self._evicted, size_bytes)

    def _evicted(self) -> None:
        self._listener.services.budget.evictions_total += 1
        if self._stage == "reading":
            self._refuse(503, EVICTED)
        else:
            self.abort()

    def _stalled(self) -> None:
        self._listener.services.budget.evictions_total += 1
        self._refuse(408, STALLED)

    # Deadlines

    def _enter(self, stage: Stage, timeout_ms: int) -> None:
        self._stage, self._remaining_ms, self._checked_bytes = stage, timeout_ms, 0

    def check(self) -> None:
        """End the connection if it has missed its deadline. Called every `CHECK_INTERVAL_MS`."""
        stage = self._stage
        if stage == "serving" and self._listener.services.is_isolated():
            self.abort()  # the outcome is unknown
        if stage in {"serving", "paused"}:
            return
        # Only one of the two changes in a stage, and only in one direction.
        seen_bytes = self._reader.received_bytes + self._unsent_bytes()
        if abs(seen_bytes - self._checked_bytes) >= PROGRESS_BYTES:
            self._checked_bytes = seen_bytes
            return
        self._remaining_ms -= CHECK_INTERVAL_MS
        if self._remaining_ms >= 0:
            return
        if stage == "reading":
            self._refuse(408, "the request arrived too slowly")
        elif stage == "reserving":
            self._refuse(503, "the broker has no memory for a request of this size at the moment")
        elif stage == "idle":
            self._close(lingers=False)
        else:
            self.abort()

    # Ending

    def shut_down(self) -> None:
        """Answer the current request, a waiting receive without messages, and close."""
        self._is_last = True
        if self._exchange is not None:
            self._exchange.interrupt()
        elif self._reader.head is not None:
            self._refuse(503, "the broker is shutting down")
        elif self._stage != "closing":
            self._close(lingers=False)

    def abort(self) -> None:
        """Close at once, without waiting for anything."""
        self._stop_reading()
        if not self._is_lost:
            self._socket.transport.abort()

    def _refuse(self, status: int, message: str, request: Request | None = None) -> None:
        request, self._is_last = request or self._reader.head or _UNREAD, True
        self._write(self._listener.refuse(request, self._origin, status, message), request)
        self._close()

    def _close(self, *, lingers: bool = True) -> None:
        self._stop_reading()
        self._socket.shut(lingers=lingers and not self._has_ended_input)

    def _stop_reading(self) -> None:
        self._enter("closing", REQUEST_TIMEOUT_MS if self._unsent_bytes() else LINGER_TIMEOUT_MS)
        self._reader.discard()
        self._hold(0)
        if self._wake is not None:
            self._wake.cancel()
        if self._exchange is None:
            self._release()
