"""One HTTP connection. It serves one request at a time, and the next only when the client has taken the response.

A signature covers the body, so it cannot be checked earlier. Until a connection has sent a valid request, its memory
counts in the pool of unauthenticated connections. Afterwards, large bodies reserve theirs from the request budget.
"""

from __future__ import annotations

import asyncio
from typing import Final, Literal, TypeAlias

from logcluster.broker.health.isolation import ISOLATED
from logcluster.model.caller import Caller
from logcluster.model.limits import KIB
from logcluster.protocols.connections.connection import Cause, ClientConnection
from logcluster.protocols.sqs.core.http import Request, Response
from logcluster.protocols.sqs.listener.exchanges import Exchange
from logcluster.protocols.sqs.listener.listener import CHECK_INTERVAL_MS, REQUEST_TIMEOUT_MS, CloudListener
from logcluster.protocols.sqs.listener.ports import Origin
from logcluster.protocols.sqs.listener.reader import BODY_BYTES_MAX, HttpRefusal, RequestReader
from logcluster.rpc.request_budget import Lease
from logcluster.runtime.cpu_time import CpuTimer

PROGRESS_BYTES: Final = 16 * KIB
"""Moving this much of a body extends the deadline by one check."""
IDLE_TIMEOUT_MS: Final = 120_000
"""Longer than the usual 60 s of a load balancer, which should be the one to close."""
MEMORY_TIMEOUT_MS: Final = 30_000
UNRESERVED_BYTES_MAX: Final = 64 * KIB

_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_UNREAD: Final = Request("", "/", "", {}, b"")

Stage: TypeAlias = Literal["paused", "idle", "reading", "reserving", "serving", "writing", "closing"]


class CloudConnection(ClientConnection):
    """Its `caller` is the last known sender."""

    __slots__ = (
        "_checked_bytes", "_exchange", "_has_ended_input", "_head_bytes", "_is_last", "_lease", "_origin", "_reader",
        "_stage", "_wake",
    )  # fmt: skip
    listener: CloudListener

    def __init__(self, listener: CloudListener, *, is_external: bool) -> None:
        super().__init__(listener, is_external=is_external)
        self._reader = RequestReader()
        self._stage: Stage = "idle"
        self._exchange: Exchange | None = None
        self._lease: Lease | None = None
        self._wake: asyncio.Handle | None = None
        self._checked_bytes = self._head_bytes = 0
        self._has_ended_input = self._is_last = False

    # The transport

    def begin(self, wait_ms: int) -> None:
        self._origin = Origin(self.caller, self.peer.is_encrypted)
        if self.listener.budget.refusal_of(self.caller) is None:
            self.set_user(self.caller.principal)
        if wait_ms:
            self._pause(wait_ms)

    def buffer_updated(self, nbytes: int) -> None:
        if self._stage != "closing":
            self._reader.pending += self.listener.space[:nbytes]
            self._advance()

    def eof_received(self) -> bool:
        self._has_ended_input = True
        if self._exchange is not None:
            self._exchange.interrupt()
        if self._stage == "closing":
            return False
        self._advance()
        return not self._origin.is_encrypted  # the client may still read responses

    def on_lost(self) -> None:
        self.on_abort()
        if self._exchange is None:
            self.release()

    def on_writable(self) -> None:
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
        self.socket.set_reading(len(reader.pending) < UNRESERVED_BYTES_MAX)
        if self.user is None:
            self.account()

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
            self.socket.transmit((_CONTINUE,), len(_CONTINUE))

    # Serving

    def _start(self, request: Request) -> None:
        listener, size_bytes = self.listener, len(request.body)
        if listener.services.is_isolated():
            self._refuse(503, ISOLATED, request)
            return

        def identified(caller: Caller) -> None:
            if listener.slots.users.get(self) != caller.principal:
                self.claim_slot(caller.principal)
            self.caller = caller
            if self._lease is None and size_bytes > UNRESERVED_BYTES_MAX:
                self._lease = listener.budget.charge(caller, size_bytes)

        self._stage, self.deadline_ms = "serving", None
        self._is_last |= not self._reader.is_persistent
        self._exchange = Exchange(identified, is_interrupted=self._has_ended_input)
        listener.exchanges[listener.scope.spawn(self._serve(request), name="request")] = self._exchange

    async def _serve(self, request: Request) -> None:
        listener, quotas, wait_ms = self.listener, self.listener.quotas, 0
        try:
            work = listener.respond(request, self._origin, self.certificate)
            if quotas.is_timing:
                timer = CpuTimer(work, quotas.processor)
                response = await timer
                wait_ms = quotas.requested(self.caller, timer.seconds)
            else:
                response = await work
        finally:
            del listener.exchanges[asyncio.current_task()]
            self._exchange = None
            self._end_lease()
            if self.is_lost:  # until now it counted, so that the limit also bounds the running requests
                self.release()
        if self._stage == "closing":
            return
        self._write(response, request)
        if self._is_last:
            self._close()
        elif self.socket.is_full:
            self._enter("writing", REQUEST_TIMEOUT_MS)
            self.account()
        elif wait_ms:
            self._pause(wait_ms)
        else:
            self._resume()

    def _write(self, response: Response, request: Request) -> None:
        if not self.socket.transport.is_closing():
            head = self.listener.head_of(response, is_last=self._is_last)
            data = head if request.method == "HEAD" else head + response.body
            self.socket.transmit((data,), len(data))

    def _pause(self, wait_ms: int) -> None:
        self._stage, self.deadline_ms = "paused", None
        self._wake = asyncio.get_running_loop().call_later(wait_ms / 1000, self._resume)

    def _resume(self) -> None:
        self._enter("idle", REQUEST_TIMEOUT_MS if self.user is None else IDLE_TIMEOUT_MS)
        if self._reader.pending or self._has_ended_input or self.user is None:
            self._advance()

    # Memory

    def _reserve(self) -> bool:
        """Return whether the body may be read. A chunked one reserves the maximum, but only when it proves large."""
        reader = self._reader
        if self._lease is not None or self.user is None:
            return True
        if max(reader.declared_bytes, reader.received_bytes) <= UNRESERVED_BYTES_MAX:
            return True
        self._lease = self.listener.budget.reserve(
            self.caller, reader.declared_bytes or BODY_BYTES_MAX, on_granted=self._granted, on_stalled=self.on_stalled
        )
        if not self._lease.is_granted:
            self._enter("reserving", MEMORY_TIMEOUT_MS)
        return self._lease.is_granted

    def _granted(self) -> None:
        self._enter("reading", REQUEST_TIMEOUT_MS)
        self._invite_body()
        self._wake = asyncio.get_running_loop().call_soon(self._advance)

    def _end_lease(self) -> None:
        if self._lease is not None:
            self._lease.release()
            self._lease = None

    def input_bytes(self) -> int:
        reader = self._reader
        is_body_counted = reader.head is None or (self._lease is not None and self._lease.is_granted)
        return len(reader.pending) + (0 if is_body_counted else self._head_bytes + reader.received_bytes)

    # Deadlines

    def _enter(self, stage: Stage, timeout_ms: int) -> None:
        self._stage, self.deadline_ms, self._checked_bytes = stage, timeout_ms, 0

    def on_check(self) -> None:
        # Only one of the two changes in a stage, and only in one direction.
        seen_bytes = self._reader.received_bytes + self.socket.unsent_bytes()
        if self.deadline_ms is not None and abs(seen_bytes - self._checked_bytes) >= PROGRESS_BYTES:
            self._checked_bytes = seen_bytes
            self.deadline_ms += CHECK_INTERVAL_MS

    def on_deadline(self) -> None:
        if self._stage == "reading":
            self._refuse(408, "the request arrived too slowly")
        elif self._stage == "reserving":
            self._refuse(503, "the broker has no memory for a request of this size at the moment")
        elif self._stage == "idle":
            self._close(lingers=False)
        else:
            self.abort()

    # Ending

    def refuse(self, cause: Cause, message: str) -> None:
        if cause in {Cause.UNAVAILABLE, Cause.REVOKED} and self._stage != "serving":
            return  # the next request gets the error
        if self._stage in {"reading", "reserving"}:
            self._refuse(408 if cause is Cause.STALLED else 503, message)
        else:  # there is no request, or its outcome is unknown
            self._close(lingers=False)

    def is_busy(self) -> bool:
        return self._exchange is not None or self.socket.unsent_bytes() > 0

    def shut_down(self) -> None:
        """Answer the current request, a waiting receive without messages, and close."""
        self._is_last = True
        if self._exchange is not None:
            self._exchange.interrupt()
        elif self._reader.head is not None:
            self._refuse(503, "the broker is shutting down")
        elif self._stage != "closing":
            self._close(lingers=False)

    def _refuse(self, status: int, message: str, request: Request | None = None) -> None:
        request, self._is_last = request or self._reader.head or _UNREAD, True
        self._write(self.listener.refuse(request, self._origin, status, message), request)
        self._close()

    def _close(self, *, lingers: bool = True) -> None:
        self.on_abort()
        self.close(lingers=lingers and not self._has_ended_input)

    def on_abort(self) -> None:
        self._stage = "closing"
        self._reader.discard()
        if self._wake is not None:
            self._wake.cancel()
        if self._exchange is None:
            self._end_lease()
        else:
            self._exchange.interrupt()
