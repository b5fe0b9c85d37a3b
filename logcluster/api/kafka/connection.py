"""One connection of a Kafka client. Responses are sent in the order of the requests.

Like Kafka, the broker handles one request of a connection at a time, so requests take effect in order. Produce
requests are the exception: they are appended in order, but do not wait for the replication of earlier ones. The
broker stops reading from a client that sends faster than it is served, or that does not read its responses.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, cast

import grpc

from logcluster.api.client_ports import peer_of
from logcluster.api.kafka.api_versions import API_VERSIONS, UNKNOWN_VERSION
from logcluster.api.kafka.codec.frames import SIZE, Frame, FrameError, FrameReader
from logcluster.api.kafka.codec.primitives import READ_ERRORS, after_tags
from logcluster.api.kafka.codec.produce import PRODUCE
from logcluster.api.kafka.requests import Answer, Buffer, Handler, HangUp, Refusal, Request, Served
from logcluster.api.kafka.sequence_gaps import SequenceGaps
from logcluster.api.kafka.session import SASL_AUTHENTICATE_KEY, SASL_HANDSHAKE_KEY, Session
from logcluster.api.kafka.throttle import Throttle
from logcluster.broker.authentication.identity import Identity, Peer
from logcluster.model.caller import NOBODY
from logcluster.model.errors import LogClusterError
from logcluster.rpc.callers import CLIENT_ID_LENGTH_MAX
from logcluster.rpc.lane.connection import write_parts
from logcluster.rpc.lane.network import LaneProtocol, abort_later, prepare_transport
from logcluster.rpc.request_budget import EVICTED, STALLED, Lease
from logcluster.runtime.cpu_time import CpuTimer
from logcluster.runtime.eager_task import EagerTask
from logcluster.runtime.event_log import get_logger
from logcluster.wire.status import status_code_of

if TYPE_CHECKING:
    from logcluster.api.kafka.listener import KafkaListener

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
CLOSE_TIMEOUT_S: Final = 5.0
"""A peer that takes nothing must not keep the socket open for ever."""
SILENT_ROUNDS_MAX: Final = 10
"""A connection on which nothing has happened for so many rounds of its listener is closed."""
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


class KafkaConnection(LaneProtocol):
    """Reads requests from one Kafka client, dispatches them and writes the responses. Created by the listener.

    Args:
        space: see `FrameReader`.
    """

    def __init__(self, listener: KafkaListener, space: memoryview, *, is_external: bool = False) -> None:
        self.caller = NOBODY._replace(is_external=is_external)
        self.is_closed = False
        self._listener = listener
        self._throttle = Throttle(listener.quotas, self._start_waiting)
        self._reader = FrameReader(space, is_let_in=lambda: listener.lets_in(self.caller))
        self._transport: asyncio.Transport | None = None
        self.session = Session(Peer(listener="kafka", address="", is_encrypted=False))
        self.gaps = SequenceGaps()
        self._client_id = b""
        self._waiting = NOTHING_WAITS
        self._waiting_size_bytes = 0
        self._open: list[_Exchange] = []
        self._out: list[Buffer] = []
        self._out_size_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self._is_starting = False
        self._is_flush_due = False
        self._is_write_paused = False
        self._is_read_paused = False
        self._is_finishing = False
        self._silent_rounds = 0
        self._unsent_size_bytes = 0
        self._has_large_frame = False
        self._lease: Lease | None = None
        """Of the large frame that is arriving."""
        self._leases: dict[int, Lease] = {}
        """Of frames that wait for their turn, by `id`."""
        self._is_counted = False
        """It holds something in the pool of unauthenticated connections."""
        self._is_let_in = False
        """Seen to need no further authentication."""
        self.on_end: tuple[Callable[[], None], ...] = ()

    # -- asyncio's side ------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        prepare_transport(self._transport)
        peer, certificate = peer_of(transport, "kafka", is_external=self.caller.is_external)
        self.session, address = Session(peer), peer.address
        self.caller = self.caller._replace(listener="kafka", address=address)
        self._listener.connection_opened(self)
        try:
            self._show(certificate)
            self._throttle.connected(address)
        except LogClusterError as error:
            self.hang_up(error.message)

    def _show(self, certificate: bytes | None) -> None:
        """Take the client for the holder of its certificate; None: it has none.

        Raises:
            AuthenticationFailed: that one is shut out.
        """
        if certificate:
            self.session.certificate = certificate
            certificates = self._listener.certificates
            refusal = certificates.refusal_of(certificate)
            if refusal is not None:
                raise refusal
            holder = certificates.holder_of(certificate)
            self.caller = self.caller._replace(principal=holder.principal, is_node=holder.is_node)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._reader.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        if self.is_closed:
            return
        self._silent_rounds = 0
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

    def _follow_large_frame(self, frames: list[Frame]) -> None:
        """Reserve memory for a large frame that has begun, note its progress, and pass the lease on at its end."""
        reader, lease = self._reader, self._lease
        if not reader.large_size_bytes:
            self._has_large_frame, self._lease = False, None
            if lease is not None:
                lease.is_arriving = self._is_write_paused
                self._leases[id(frames[0])] = lease
        elif not self._has_large_frame:
            self._has_large_frame = True
            if not self._is_unauthenticated():
                self._lease = self._listener.budget.reserve(
                    self.caller, reader.large_size_bytes, on_granted=self._set_reading, on_stalled=self._stalled
                )
            self._set_reading()
        elif lease is not None:
            lease.received_bytes = reader.filled_bytes

    def _is_unauthenticated(self) -> bool:
        self._is_let_in = self._is_let_in or self._listener.lets_in(self.caller)
        if self._is_let_in:
            self._hold_unauthenticated(0)
        return not self._is_let_in

    def _stalled(self) -> None:
        self._listener.budget.evictions_total += 1
        self.hang_up(STALLED)

    def _evicted(self) -> None:
        self._listener.budget.evictions_total += 1
        self.hang_up(EVICTED)
        if self._transport is not None:
            abort_later(self._transport, 0)  # a close would keep the unsent responses

    def eof_received(self) -> bool | None:
        return None

    def pause_writing(self) -> None:
        self._set_write_paused(True)
        self._set_reading()

    def resume_writing(self) -> None:
        self._set_write_paused(False)
        self._start_waiting()

    def _set_write_paused(self, is_paused: bool) -> None:
        self._is_write_paused = is_paused
        for lease in self._leases.values():
            lease.is_arriving = is_paused  # requests behind responses that are not taken wait for the client, too

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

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
            except FrameError as error:
                self.hang_up(str(error))
        if not self._waiting:
            self._waiting = NOTHING_WAITS
        self._is_starting = False
        if self._out and not self._is_flush_due:
            self._flush()
        self._set_reading()

    def _may_start(self) -> bool:
        """Is it the turn of the request that has waited longest?"""
        if self.is_closed or self._is_write_paused or self._is_finishing or self._throttle.is_on:
            return False
        if not self._open:
            return True
        if not self._open[-1].is_direct or len(self._open) >= OPEN_REQUESTS_MAX:
            return False
        served = self._listener.served.get(int.from_bytes(self._waiting[0][:2], "big"))
        return served is not None and served.direct is not None

    def _read_header(self, frame: Frame) -> tuple[Request, Served]:
        """What a frame asks for, and who answers it.

        Raises:
            FrameError: it is no request, or one that is not served here.
        """
        bare = self.session.bare_tokens
        if bare is not None:
            return Request(bare.api, BARE_TOKEN, 0, self.caller, frame, 0, self, self._listener.turns), bare
        if len(frame) < HEADER.size:
            raise FrameError("the request has no header")
        key, version, correlation_id, length = HEADER.unpack_from(frame)
        served = self._listener.served.get(key)
        if served is None:
            raise FrameError(f"unsupported API key {key}")
        api = served.api
        turns = self._listener.turns
        if key not in BEFORE_SESSION:
            self._listener.check_session(self.session, self.caller)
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
        quotas = self._listener.quotas
        if quotas.is_on and request.api is PRODUCE:
            throttle_ms, over_quota = self._throttle.received(request.caller, len(request.frame))
            request = request._replace(throttle_ms=throttle_ms, over_quota=over_quota)
        exchange = _Exchange(request, served, asyncio.get_running_loop().time())
        if self._leases:
            exchange.lease = self._leases.pop(id(request.frame), None)
        self._open.append(exchange)
        measure = self._listener.measures.get(request.api.key)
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
            self._task = self._listener.scope.spawn(work, name=request.api.name)

    async def _answer_with(self, handler: Handler, exchange: _Exchange, request: Request) -> None:
        try:
            quotas = self._listener.quotas
            if quotas.is_timing:
                worked = CpuTimer(handler(request), quotas.processor)
                answer = await worked
                self._throttle.worked(request.caller, worked.seconds)
            else:
                answer = await handler(request)
        except Exception as error:  # noqa: BLE001 - whatever it is, others go on
            self._fail(exchange, error)
        else:
            self._task = None
            self._answer(exchange, answer)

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
            self._listener.incidents += 1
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
            if self._listener.quotas.is_on:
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
        measure = self._listener.measures.get(exchange.served.api.key)
        if measure is not None:
            measure.response_size_bytes += size_bytes
            measure.ended(code, asyncio.get_running_loop().time() - exchange.started_s)

    def _flush(self) -> None:
        self._is_flush_due = False
        out = self._out
        if out and self._transport is not None:
            self._out = []
            self._out_size_bytes = 0
            write_parts(self._transport, out)

    # -- flow and end --------------------------------------------------------------------------------------------

    def _set_reading(self) -> None:
        """Read on, or wait until less is to be done."""
        is_limited = not self._is_let_in and not self.is_closed and self._count_unauthenticated()
        if self._transport is None or self.is_closed:
            return
        is_behind = (
            self._is_write_paused
            or is_limited
            or (self._lease is not None and not self._lease.is_granted)
            or (self._throttle.is_on and bool(self._waiting))  # else its end would not be noticed
            or len(self._waiting) + len(self._open) >= OPEN_REQUESTS_MAX
            or self._waiting_size_bytes >= WAITING_SIZE_BYTES_MAX
        )
        if is_behind != self._is_read_paused:
            self._is_read_paused = is_behind
            if is_behind:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    def _count_unauthenticated(self) -> bool:
        """Report what the connection holds before authentication; returns whether too much waits to read on."""
        if self._transport is None or not self._is_unauthenticated():
            return False
        unsent_bytes = self._transport.get_write_buffer_size()
        held_bytes = self._waiting_size_bytes + self._reader.large_size_bytes + unsent_bytes
        self._hold_unauthenticated(held_bytes)
        return self._waiting_size_bytes >= UNAUTHENTICATED_WAITING_BYTES_MAX

    def _hold_unauthenticated(self, size_bytes: int) -> None:
        if size_bytes or self._is_counted:
            self._is_counted = bool(size_bytes)
            self._listener.budget.unauthenticated.hold(self._evicted, size_bytes)

    def authenticated(self, identity: Identity) -> None:
        """From now on the requests are those of this one."""
        self.session.identity = identity
        self.caller = self._listener.caller(identity, self.session.peer, self.caller.client_id)

    def slow(self, time_ms: int) -> None:
        """Take up no requests for so long, and say so in the next answer."""
        self._throttle.slow(time_ms)

    def look(self) -> None:
        """Once in every round of the listener: close a connection on which nothing has happened for long."""
        assert self._transport is not None
        unsent_size_bytes = self._transport.get_write_buffer_size()
        is_answering = (bool(self._open) or self._throttle.is_on) and not unsent_size_bytes
        if is_answering or unsent_size_bytes != self._unsent_size_bytes:
            self._unsent_size_bytes = unsent_size_bytes
            self._silent_rounds = 0
            return
        self._silent_rounds += 1
        if self._silent_rounds > SILENT_ROUNDS_MAX:
            self.close()

    @property
    def open_count(self) -> int:
        """Requests that are being answered."""
        return len(self._open)

    def finish(self) -> None:
        """Begin with no other request: the node shuts down."""
        self._is_finishing = True

    def hang_up(self, reason: str) -> None:
        """End the connection because of what the peer sent, and say so in the log."""
        if not self.is_closed:
            self._listener.tell_hung_up(self.caller, reason)
            self.close()

    def _part(self, reason: str) -> None:
        """End the connection behind an answer: some clients miss one that comes together with the end."""
        self._listener.tell_hung_up(self.caller, reason)
        self.finish()
        self._flush()
        asyncio.get_running_loop().call_later(PARTING_S, self.close)

    def close(self) -> None:
        """Send what is answered, and close. Idempotent."""
        transport = self._transport
        if self.is_closed or transport is None:
            return
        self._flush()
        self._end()
        has_unsent = transport.get_write_buffer_size() > 0
        transport.close()
        if has_unsent:
            abort_later(transport, CLOSE_TIMEOUT_S)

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
        self._hold_unauthenticated(0)
        self._reader.clear()
        self._waiting = NOTHING_WAITS
        self._open = []
        self._out = []
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()
        self._task = None
        self._throttle.end()
        self._listener.connection_closed(self)
        for tell in self.on_end:
            tell()
