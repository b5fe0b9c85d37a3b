"""One connection of a Kafka client. Responses are sent in the order of the requests.

Like Kafka, the broker handles one request of a connection at a time, so requests take effect in order. Produce
requests are the exception: they are appended in order, but do not wait for the replication of earlier ones. The
broker stops reading from a client that sends faster than it is served, or that does not read its responses.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from struct import Struct
from typing import Any, Final, cast

import grpc

from logcluster.broker.authentication.identity import Identity, Peer
from logcluster.model.errors import AuthenticationFailed, LogClusterError, Overloaded
from logcluster.protocols.connections.connection import Cause, ClientConnection
from logcluster.protocols.kafka.api_versions import API_VERSIONS, UNKNOWN_VERSION
from logcluster.protocols.kafka.codec.fetch import FETCH
from logcluster.protocols.kafka.codec.frames import SIZE, Frame, FrameError, FrameReader
from logcluster.protocols.kafka.codec.primitives import READ_ERRORS, after_tags
from logcluster.protocols.kafka.codec.produce import PRODUCE
from logcluster.protocols.kafka.listener import KafkaListener
from logcluster.protocols.kafka.requests import Answer, Buffer, Handler, HangUp, Refusal, Request, Served
from logcluster.protocols.kafka.sequence_gaps import SequenceGaps
from logcluster.protocols.kafka.session import SASL_AUTHENTICATE_KEY, SASL_HANDSHAKE_KEY, Session
from logcluster.protocols.kafka.throttle import Throttle
from logcluster.rpc.callers import CLIENT_ID_LENGTH_MAX
from logcluster.rpc.request_budget import CROWDED_READ_BYTES, Lease
from logcluster.rpc.writes import write_parts
from logcluster.runtime.clock import perf_counter
from logcluster.runtime.cpu_time import CpuTimer
from logcluster.runtime.eager_task import EagerTask
from logcluster.runtime.event_log import get_logger
from logcluster.wire.status import status_code_of

HEADER: Final = Struct(">hhih")
"""API, version, correlation id, length of the client id (-1: none)."""
ANSWER_HEADER: Final = Struct(">ii")
"""Size of what follows, correlation id."""
BARE_TOKEN: Final = -2
"""In place of a version: a SASL token after SaslHandshake 0, which has no header in either direction."""
NO_TAGS: Final = b"\x00"
OPEN_REQUESTS_MAX: Final = 100
"""Of one connection, being answered or waiting; beyond them it is not read."""
WAITING_SIZE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of requests that wait for their turn; beyond them it is not read."""
UNAUTHENTICATED_WAITING_BYTES_MAX: Final = 16 * 1024
"""The corresponding limit before the client has authenticated."""
TOGETHER_SIZE_BYTES_MAX: Final = 256 * 1024
"""Answers of this size leave, and do not wait for others."""
REQUESTS_PER_TURN: Final = 100
"""So many requests that are answered at once are taken before others get their turn of the event loop."""
PARTING_S: Final = 0.5
"""So long a client has to read its last answer, and to go by itself."""
BEFORE_SESSION: Final = frozenset({API_VERSIONS.key, SASL_HANDSHAKE_KEY, SASL_AUTHENTICATE_KEY})
"""What is served when a session has ended."""
OK: Final = grpc.StatusCode.OK.value[0]
CANCELLED: Final = grpc.StatusCode.CANCELLED.value[0]
INVALID_ARGUMENT: Final = grpc.StatusCode.INVALID_ARGUMENT.value[0]
INTERNAL: Final = grpc.StatusCode.INTERNAL.value[0]
"""How requests end, in the words that the metrics of every listener use."""
NOTHING_WAITS: Final[deque[Frame]] = deque(maxlen=0)
"""Shared, because most connections wait for something else."""

log = get_logger("kafka")


class _Exchange:
    """A request that is in progress, or whose response waits behind an earlier request."""

    __slots__ = (
        "answer",
        "correlation_id",
        "has_tags",
        "is_answered",
        "is_direct",
        "lease",
        "served",
        "started_s",
        "version",
    )

    def __init__(self, request: Request, served: Served, started_s: float) -> None:
        self.served = served
        self.version = request.version
        self.correlation_id = request.correlation_id
        # The answer to ApiVersions has no tags in its header, whatever its version: old clients must find the error.
        self.has_tags = request.is_flexible and request.api is not API_VERSIONS
        self.is_direct = served.direct is not None
        self.started_s = started_s
        self.is_answered = False
        self.answer: Answer = None
        self.lease: Lease | None = None


class KafkaConnection(ClientConnection):
    """Reads requests from one Kafka client, dispatches them and writes the responses."""

    listener: KafkaListener

    def __init__(self, listener: KafkaListener, *, is_external: bool = False) -> None:
        super().__init__(listener, is_external=is_external)
        self.is_closed = False
        self._throttle = Throttle(listener.quotas, self._start_waiting)
        self._reader = FrameReader(listener.space, is_let_in=lambda: listener.lets_in(self.caller))
        self.session = Session(Peer(listener="kafka", address="", is_encrypted=False))
        self.gaps = SequenceGaps()
        self._opened_ms = listener.clock.monotonic_ms()
        self._client_id = b""
        self._waiting = NOTHING_WAITS
        self._waiting_size_bytes = 0
        self._open: list[_Exchange] = []
        self._out: list[Buffer] = []
        self._out_size_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self._writable: asyncio.Event | None = None
        self._is_starting = self._is_flush_due = self._is_finishing = self._has_slot = self._has_received = False
        self._unsent_size_bytes = 0
        self._has_large_frame = False
        self._lease: Lease | None = None
        """Of the large frame that is arriving."""
        self._leases: dict[int, Lease] = {}
        """Of frames that wait for their turn, by `id`."""
        self.on_end: tuple[Callable[[], None], ...] = ()

    # -- asyncio's side ------------------------------------------------------------------------------------------

    def begin(self, wait_ms: int) -> None:
        self.session.peer = self.peer
        self._throttle.delay(wait_ms)

    def get_buffer(self, sizehint: int) -> memoryview:
        if self.user in self.listener.budget.crowded_users and not self._reader.large_size_bytes:
            return self._reader.buffer()[:CROWDED_READ_BYTES]
        return self._reader.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        if self.is_closed:
            return
        self._has_received = True
        try:
            frames = self._reader.received(nbytes)
        except FrameError as error:
            self.hang_up(str(error))
            return
        if self._has_large_frame or self._reader.large_size_bytes:
            self._follow_large_frame(frames)
        if frames and not self.is_closed:
            if self._waiting is NOTHING_WAITS:
                self._waiting = deque(frames)
            else:
                self._waiting.extend(frames)
            self._waiting_size_bytes += sum(map(len, frames))
            self._start_waiting()
        elif self.user is None:
            self._set_reading()

    def _follow_large_frame(self, frames: list[Frame]) -> None:
        """Reserve memory for a large frame that has begun, note its progress, and pass the lease on at its end."""
        reader, lease = self._reader, self._lease
        if not reader.large_size_bytes:
            self._has_large_frame, self._lease = False, None
            if lease is not None:
                lease.is_arriving = self.socket.is_full
                self._leases[id(frames[0])] = lease
        elif not self._has_large_frame:
            self._has_large_frame = True
            if not self._is_unauthenticated():
                self._lease = self.listener.budget.reserve(
                    self.caller, reader.large_size_bytes, on_granted=self._set_reading, on_stalled=self.on_stalled
                )
            self._set_reading()
        elif lease is not None:
            lease.received_bytes = reader.filled_bytes

    def _is_unauthenticated(self) -> bool:
        if self.user is None and self.listener.lets_in(self.caller):
            self.set_user(self.caller.principal)
        return self.user is None

    def input_bytes(self) -> int:
        reader = self._reader
        if self.user is None:
            return self._waiting_size_bytes + (reader.large_size_bytes or reader.buffered_bytes)
        return self._waiting_size_bytes + reader.buffered_bytes - sum(one.size_bytes for one in self._leases.values())

    def pause_writing(self) -> None:
        super().pause_writing()
        self._mark_leases()
        self._set_reading()

    def on_writable(self) -> None:
        self._mark_leases()
        if self._writable is not None:
            self._writable.set()
        self._start_waiting()

    def _mark_leases(self) -> None:
        for lease in self._leases.values():
            lease.is_arriving = self.socket.is_full  # requests behind unread responses wait for the client, too

    def on_lost(self) -> None:
        self._end()
        self.release()

    # -- requests ------------------------------------------------------------------------------------------------

    def _start_waiting(self) -> None:
        """Begin with requests whose turn it is."""
        if self._is_starting:
            return  # a handler has answered at once; the loop below goes on
        self._is_starting = True
        started = 0
        while self._waiting and self._may_start():
            if started == REQUESTS_PER_TURN:
                asyncio.get_running_loop().call_soon(self._start_waiting)
                break
            started += 1
            frame = self._waiting.popleft()
            self._waiting_size_bytes -= len(frame)
            try:
                request, served = self._read_header(frame)
                self._start(request, served)
            except (FrameError, Overloaded) as error:
                self.hang_up(str(error))
        if not self._waiting:
            self._waiting = NOTHING_WAITS
        self._is_starting = False
        if self._out and not self._is_flush_due:
            self._flush()
        self._set_reading()

    def _may_start(self) -> bool:
        """Is it the turn of the request that has waited longest?"""
        if self.is_closed or self.socket.is_full or self._is_finishing or self._throttle.is_on:
            return False
        if not self._open:
            return True
        if not self._open[-1].is_direct or len(self._open) >= OPEN_REQUESTS_MAX:
            return False
        served = self.listener.served.get(int.from_bytes(self._waiting[0][:2], "big"))
        return served is not None and served.direct is not None

    def _read_header(self, frame: Frame) -> tuple[Request, Served]:
        """What a frame asks for, and who answers it.

        Raises:
            FrameError: it is no request, or one that is not served here.
            Overloaded: see `claim_slot`.
        """
        bare = self.session.bare_tokens
        if bare is not None:
            return Request(bare.api, BARE_TOKEN, 0, self.caller, frame, 0, self, self.listener.turns), bare
        if len(frame) < HEADER.size:
            raise FrameError("the request has no header")
        key, version, correlation_id, length = HEADER.unpack_from(frame)
        served = self.listener.served.get(key)
        if served is None:
            raise FrameError(f"unsupported API key {key}")
        api = served.api
        turns = self.listener.turns
        if key not in BEFORE_SESSION:
            self.listener.check_session(self.session, self.caller)
            if not (self._has_slot or self._is_unauthenticated()):
                self._claim_slot()
        if not api.serves(version):
            if api is API_VERSIONS:
                return Request(
                    api, UNKNOWN_VERSION, correlation_id, self.caller, frame, len(frame), self, turns
                ), served
            raise FrameError(
                f"unsupported version {version} of {api.name}; supported versions are "
                f"{max(api.served_from, api.version_min)} to {api.version_max}"
            )
        start = HEADER.size + max(length, 0)
        client_id = frame[HEADER.size : start]
        if start > len(frame):
            raise FrameError("the request header is truncated")
        if client_id != self._client_id:
            self._client_id = bytes(client_id)
            self.caller = self.caller._replace(client_id=client_id.decode("utf-8", "replace")[:CLIENT_ID_LENGTH_MAX])
        if version >= api.flexible_from:
            try:
                start = after_tags(frame, start)
            except READ_ERRORS:
                raise FrameError("the request header is truncated") from None
        return Request(api, version, correlation_id, self.caller, frame, start, self, turns), served

    def _start(self, request: Request, served: Served) -> None:
        quotas = self.listener.quotas
        if quotas.is_on and request.api is PRODUCE:
            throttle_ms, over_quota = self._throttle.received(request.caller, len(request.frame))
            request = request._replace(throttle_ms=throttle_ms, over_quota=over_quota)
        exchange = _Exchange(request, served, perf_counter())
        if self._leases:
            exchange.lease = self._leases.pop(id(request.frame), None)
        self._open.append(exchange)
        measure = self.listener.measures.get(request.api.key)
        if measure is not None:
            measure.request_size_bytes += len(request.frame)
        handler = served.handler
        if served.direct is not None:
            began_ns = quotas.processor.used_ns() if quotas.is_timing else 0
            try:
                handler = served.direct(request, lambda answer: self._answer(exchange, answer))
            except Exception as error:  # noqa: BLE001 - whatever it is, others go on
                self._fail(exchange, error)
                return
            if quotas.is_timing:
                self._throttle.worked(request.caller, (quotas.processor.used_ns() - began_ns) / 1e9)
        if handler is not None:
            exchange.is_direct = False
            work = self._answer_with(handler, exchange, request)
            if served.begins_at_once:
                begun = EagerTask(work)
                if begun.is_done:
                    return
                work = begun.rest()
            self._task = self.listener.scope.spawn(work, name=request.api.name)

    async def _answer_with(self, handler: Handler, exchange: _Exchange, request: Request) -> None:
        try:
            quotas = self.listener.quotas
            if quotas.is_timing:
                worked = CpuTimer(handler(request), quotas.processor)
                answer = await worked
                self._throttle.worked(request.caller, worked.seconds)
            else:
                answer = await handler(request)
            if self.listener.buffers.used_bytes and request.api is FETCH:
                size_bytes = sum(map(len, cast(Any, answer)))
                if size_bytes >= TOGETHER_SIZE_BYTES_MAX and not self.has_room():
                    answer = None  # the records must not wait in memory
                    answer = await self._fetch_again(handler, request, size_bytes)
        except Exception as error:  # noqa: BLE001 - whatever it is, others go on
            self._fail(exchange, error)
        else:
            self._task = None
            self._answer(exchange, answer)

    async def _fetch_again(self, handler: Handler, request: Request, size_bytes: int) -> Answer:
        """Repeat a fetch when the user has room for the response, and reserve that room meanwhile."""
        while not self.has_room():
            self._writable = asyncio.Event()
            await self._writable.wait()
        self.listener.buffers.add(request.caller.principal, size_bytes)
        try:
            return await handler(request)
        finally:
            self.listener.buffers.add(request.caller.principal, -size_bytes)

    def _fail(self, exchange: _Exchange, error: Exception) -> None:
        """A request cannot be answered: the connection ends, and the text of an unexpected error stays here."""
        name = exchange.served.api.name
        exchange.is_answered = True
        if isinstance(error, FrameError):
            self._measure(exchange, INVALID_ARGUMENT)
            self.hang_up(str(error))
        elif isinstance(error, LogClusterError):
            self._measure(exchange, status_code_of(error).value[0])
            self.hang_up(f"{name}: {error.message}")
        else:
            self._measure(exchange, INTERNAL)
            if self.listener.count_incident():
                log.error("kafka_unexpected_error", api=name, error=repr(error), exc_info=error)
            self.hang_up("unexpected error")

    # -- answers -------------------------------------------------------------------------------------------------

    def _answer(self, exchange: _Exchange, answer: Answer) -> None:
        if self.is_closed:
            return
        exchange.answer = answer
        exchange.is_answered = True
        if exchange.lease is not None:
            exchange.lease.release()
        # ablation kafka-answer-order: first self._open.sort(key=lambda other: other is not exchange)
        if self._open[0] is not exchange:
            return
        while self._open and self._open[0].is_answered:
            first = self._open.pop(0)
            answer = first.answer
            if type(answer) is HangUp:
                self._measure(first, INVALID_ARGUMENT)
                self.hang_up(answer.reason)
                return
            self._put(first, answer)
            if type(answer) is Refusal and answer.ends_connection:
                self._part(f"{first.served.api.name}: {answer.error.message}")
                return
        if self._is_starting:
            return  # who has called this goes on
        if not self._open:
            self._flush()
        elif not self._is_flush_due:
            # What the replicas have confirmed is answered in one sweep: it leaves together.
            self._is_flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)
        self._start_waiting()

    def _put(self, exchange: _Exchange, answer: Any) -> None:
        """Add one answer to what is sent next."""
        code, size_bytes = OK, 0
        if type(answer) is Refusal:
            code = status_code_of(answer.error).value[0]
        if answer is not None:
            size_bytes = sum(map(len, answer)) + 4
            if self.listener.quotas.is_on:
                answer = self._throttle.answered(
                    exchange.served.api, exchange.version, self.caller, answer, size_bytes=size_bytes
                )
            if exchange.has_tags:
                self._out.append(ANSWER_HEADER.pack(size_bytes + 1, exchange.correlation_id) + NO_TAGS)
            elif exchange.version == BARE_TOKEN:
                self._out.append(SIZE.pack(size_bytes - 4))
            else:
                self._out.append(ANSWER_HEADER.pack(size_bytes, exchange.correlation_id))
            self._out += answer
            self._out_size_bytes += size_bytes
            if self._out_size_bytes >= TOGETHER_SIZE_BYTES_MAX:
                self._flush()  # or it would not be noticed that the peer takes nothing
        self._measure(exchange, code, size_bytes)

    def _measure(self, exchange: _Exchange, code: int, size_bytes: int = 0) -> None:
        measure = self.listener.measures.get(exchange.served.api.key)
        if measure is not None:
            measure.response_size_bytes += size_bytes
            measure.ended(code, perf_counter() - exchange.started_s)

    def _flush(self) -> None:
        self._is_flush_due = False
        out = self._out
        if out:
            self._out = []
            self._out_size_bytes = 0
            write_parts(self.socket.transport, out)
            if self.socket.is_full:
                self.account()

    # -- flow and end --------------------------------------------------------------------------------------------

    def _set_reading(self) -> None:
        """Read on, or wait until less is to be done."""
        if self.user is None and self._is_unauthenticated():
            self.account()
        is_behind = (
            self.socket.is_full
            or (self.user is None and self._waiting_size_bytes >= UNAUTHENTICATED_WAITING_BYTES_MAX)
            or (self._lease is not None and not self._lease.is_granted)
            or (self._throttle.is_on and bool(self._waiting))  # else its end would not be noticed
            or len(self._waiting) + len(self._open) >= OPEN_REQUESTS_MAX
            or self._waiting_size_bytes >= WAITING_SIZE_BYTES_MAX
        )
        if is_behind == self.socket.is_reading:
            self.socket.set_reading(not is_behind)

    def authenticated(self, identity: Identity) -> None:
        """Attribute all further requests to this identity."""
        assert self.listener.authentication is not None, "SASL requires an authenticator"
        self.session.identity, self._has_slot = identity, False
        self.caller = self.listener.authentication.caller(identity, self.peer, self.caller.client_id)
        with suppress(Overloaded):  # the next request is refused instead, which does not look like a wrong password
            self._claim_slot()

    def _claim_slot(self) -> None:
        self.claim_slot(self.caller.principal)
        self._has_slot = True

    def verify(self) -> None:
        super().verify()
        identity, authentication = self.session.identity, self.listener.authentication
        if identity is not None and authentication is not None and not authentication.is_current(identity):
            raise AuthenticationFailed("the user's credentials have changed or were revoked")

    def age_ms(self) -> int:
        """See `Presence`."""
        return self.listener.clock.monotonic_ms() - self._opened_ms

    def slow(self, time_ms: int) -> None:
        """Take up no requests for so long, and say so in the next answer."""
        self._throttle.slow(time_ms)

    def on_check(self) -> None:
        before, self._unsent_size_bytes = self._unsent_size_bytes, self.socket.unsent_bytes()
        is_answering = (self._open or self._throttle.is_on) and not self._unsent_size_bytes
        if (self._has_received or is_answering or before != self._unsent_size_bytes) and not self.is_closed:
            self._has_received, self.deadline_ms = False, self.listener.rules.handshake_timeout_ms

    def on_deadline(self) -> None:
        self._disconnect()

    def is_busy(self) -> bool:
        return bool(self._open)

    def shut_down(self) -> None:
        self._is_finishing = True

    def refuse(self, cause: Cause, message: str) -> None:
        self.hang_up(message)  # the protocol has no error for a whole connection

    def hang_up(self, reason: str) -> None:
        """End the connection because of what the peer sent, and say so in the log."""
        if not self.is_closed:
            self.listener.tell_hung_up(self.caller, reason)
            self._disconnect()

    def _part(self, reason: str) -> None:
        """End the connection behind an answer: some clients miss one that comes together with the end."""
        self.listener.tell_hung_up(self.caller, reason)
        self.shut_down()
        self._flush()
        asyncio.get_running_loop().call_later(PARTING_S, self._disconnect)

    def _disconnect(self) -> None:
        self.on_abort()
        self.close()

    def on_abort(self) -> None:
        self._flush()
        self._end()

    def _end(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        for exchange in self._open:
            if not exchange.is_answered:
                self._measure(exchange, CANCELLED)
        for lease in (self._lease, *self._leases.values(), *(exchange.lease for exchange in self._open)):
            if lease is not None:
                lease.release()
        self._leases.clear()
        self._waiting_size_bytes = 0
        self._reader.clear()
        self._waiting = NOTHING_WAITS
        self._open = []
        self._out = []
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()
        self._task = None
        self._throttle.end()
        for tell in self.on_end:
            tell()
