"""The server end of one lane connection. It identifies the caller, reads frames and starts calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

import grpc

from logcluster.model import errors
from logcluster.model.caller import NOBODY, Caller
from logcluster.model.limits import UNAUTHENTICATED_REQUEST_BYTES_MAX
from logcluster.rpc.admission import EXEMPT, Admission
from logcluster.rpc.callers import client_id_in, host_of
from logcluster.rpc.delegation import ON_BEHALF_OF_KEY, decode_caller
from logcluster.rpc.interceptors import TooLargeForOneTurn
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.connection import LaneConnection
from logcluster.rpc.lane.connection_slots import NODES_ONLY
from logcluster.rpc.lane.context import BoundMethod, DirectCall, ServerCall
from logcluster.rpc.lane.network import WRITE_BUFFER_SIZE_BYTES
from logcluster.rpc.lane.unsent_output import UnsentOutput
from logcluster.rpc.large_requests import Unparsed
from logcluster.rpc.request_budget import CROWDED_READ_BYTES, EVICTED, STALLED, Lease
from logcluster.wire.grpc_details import SIZE_DETAILS
from logcluster.wire.status import status_from_error

if TYPE_CHECKING:
    # import circle: a connection applies the server's limits, and the server evicts connections
    from logcluster.rpc.lane.server import LaneServer

StatusCode = grpc.StatusCode
METHODS_PER_CONNECTION_MAX: Final = 4_096
AUTHENTICATE: Final = "/logcluster.v1.AuthenticationService/Authenticate"
HELD_SIZE_BYTES_MAX: Final = 256 * 1024
"""Of frames that wait for the end of an authentication; beyond them nothing more is read."""
DISMISSAL_GRACE_MS: Final = 2_000
"""A client that is told to go finishes its calls in so long, and opens others on another connection."""
METHOD_NAME_LENGTH_MAX: Final = 200
"""Longer than every method's path; the rest of a name is neither kept nor echoed."""
NAMED_METHODS_MAX: Final = 256
"""On a connection that has defined more methods, the names of further unknown ones are not kept."""
UNAUTHENTICATED_WRITE_BUFFER_BYTES: Final = 16 * 1024
"""Unsent responses of an unauthenticated connection beyond this count as memory that it holds."""
UNSENT_BYTES_MAX: Final = 128 * 1024 * 1024
UNAUTHENTICATED_STREAMS_MAX: Final = 16
"""Open calls beyond which an unauthenticated connection can open no stream of requests."""
DELEGATED_CALLS_FACTOR: Final = 16
"""A node carries the calls of all its clients on one connection, and limits each user itself."""


class _Refusal(NamedTuple):
    """A method that the peer has named, but that does not exist or that the peer may not call."""

    path: str
    status: bytes


_UNKNOWN_METHOD: Final = _Refusal("", frames.encode_status(StatusCode.UNIMPLEMENTED.value[0], "no such method", b""))


class ServerConnection(LaneConnection[ServerCall | DirectCall]):
    """A connection whose peer opens calls."""

    def __init__(self, server: LaneServer, *, is_external: bool = False) -> None:
        super().__init__(options=server.options, is_server=True)
        self.server = server
        self.is_refused = False
        """The connection limit was reached. The client closes the connection after the GOAWAY."""
        self.caller = NOBODY._replace(is_external=is_external)
        """Who opens calls here; what it calls itself is known from the first one on."""
        self._admission: Admission | None = Admission()
        """None: it is served."""
        self.is_encrypted = False
        self._certificate: bytes | None = None
        self._methods: dict[int, BoundMethod | _Refusal] = {}
        """By the client's number for it."""
        self._direct_methods: dict[int, BoundMethod] = {}
        """Those of them that run without a task."""
        self._claims_to_be_node = False
        """The peer says so, and has not been asked yet; it may prove it first."""
        self._is_proven = False
        self._proof_id = 0
        self._held: list[frames.Frame] | None = None
        """What came behind the peer's first authentication, call `_proof_id`, while that is under way."""
        self._held_size_bytes = 0
        self._proof_size_bytes = 0
        self._lease: Lease | None = None
        """Of the large frame that is arriving."""
        self._leases: dict[int, Lease] = {}
        """Of open calls that run without a task."""
        self._is_frame_deferred = False
        """The large frame that is arriving is judged when the authentication has ended."""
        self._unauthenticated_frame_bytes = 0
        self._cut_off_status = b""
        self._has_small_write_buffer = False
        self._unsent_bytes = 0
        """Of responses that the peer does not take, while it is unauthenticated."""
        self._output: UnsentOutput | None = None
        self._evict: Callable[[], None] | None = None
        """This connection's key in the pool of unauthenticated ones, while it holds anything there."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        tls = transport.get_extra_info("ssl_object")
        if tls is not None:
            self.is_encrypted = True
            self._certificate = tls.getpeercert(binary_form=True)
        # Not earlier: a peer that fails at the TLS handshake never gets here, and nobody would tell of its end.
        self.server.connection_opened(self)

    def on_ready(self) -> None:
        caller = self.server.certificates.caller(self._certificate, listener="lane", address=host_of(self.peer))
        self.caller = caller._replace(is_external=self.caller.is_external)
        self._size_write_buffer()
        if self.server.is_stopping:
            self.send(frames.GOAWAY, 0, b"shutting down")

    def pause_writing(self) -> None:
        super().pause_writing()
        if self._has_small_write_buffer and self._transport is not None:
            self._unsent_bytes = self._transport.get_write_buffer_size() if self._is_unauthenticated() else 0
            self._update_intake()
        elif self.server.buffers is not None and not self.is_closed and not self._is_node():
            self._output = self._output or UnsentOutput(self.server.buffers, self.caller.principal)
            self._count_output()
            self.loop.call_soon(self._count_output)  # the rest of a large write follows this call
            if self._output.is_far_over_share:
                self.loop.call_soon(self._evict_for_output)

    def show_life(self) -> None:
        super().show_life()
        if self._output is not None:
            self._count_output()
            if self._output.check_stalled() and self._output.is_over_share:
                self._evict_for_output()

    def _count_output(self) -> int:
        size_bytes = 0 if self._transport is None or self.is_closed else self._transport.get_write_buffer_size()
        size_bytes += self._out_size_bytes
        if self._output is not None:
            self._output.count(size_bytes)
        return size_bytes

    def _release_output(self) -> None:
        if self._output is not None:
            self._output.count(0)
            self._output = None

    def _evict_for_output(self) -> None:
        if self._output is not None and self.server.buffers is not None:
            self.server.on_limit(self.server.buffers.limit, self.caller.principal)
            self.server.budget.evictions_total += 1
            self.fail(ConnectionAbortedError("the client does not read its responses"))

    def resume_writing(self) -> None:
        self._release_output()
        super().resume_writing()
        if self._has_small_write_buffer and not self.is_closed and not self.is_write_paused:
            self._unsent_bytes = 0
            self._update_intake()
            self._size_write_buffer()

    def _size_write_buffer(self) -> None:
        is_small = self._is_unauthenticated()
        if (
            is_small != self._has_small_write_buffer
            and self._transport is not None
            and not self._transport.is_closing()
        ):
            self._has_small_write_buffer = is_small
            self._transport.set_write_buffer_limits(
                high=UNAUTHENTICATED_WRITE_BUFFER_BYTES if is_small else WRITE_BUFFER_SIZE_BYTES
            )

    def on_closed(self, error: Exception | None) -> None:
        self._held, self._held_size_bytes, self._proof_size_bytes, self._unsent_bytes = None, 0, 0, 0
        self._end_large_frame()
        self._release_output()
        self.server.connection_closed(self)

    def on_frame(self, kind: int, call_id: int, payload: frames.Buffer) -> None:
        if self._held is not None and call_id and self._is_held(self._held, (kind, call_id, payload)):
            return
        if kind == frames.OPEN:
            self._open(call_id, payload)
        elif kind == frames.MESSAGE:
            call = self.calls.get(call_id)
            if call is not None and call.is_active:
                call.deliver(payload)
        elif kind == frames.END:
            call = self.calls.get(call_id)
            if call is not None:
                call.end_inbox()
        elif kind == frames.CREDIT:
            call = self.calls.get(call_id)
            if call is not None:
                call.add_credit(frames.decode_credit(payload))
        elif kind == frames.CANCEL:
            call = self.calls.get(call_id)
            if call is not None:
                call.cancelled_by_peer()
        else:
            self._on_rare_frame(kind, call_id, payload)

    def _on_rare_frame(self, kind: int, call_id: int, payload: frames.Buffer) -> None:
        if kind >= frames.CUT_OFF:
            self._refuse_cut_off(kind - frames.CUT_OFF, call_id, payload)
            return
        if kind == frames.PING and payload == frames.FROM_NODE:
            self._claims_to_be_node = True
        self.on_control_frame(kind, payload)

    # Large frames.

    def get_buffer(self, sizehint: int) -> memoryview:
        crowded = self.server.budget.crowded_users
        if crowded and self.caller.principal in crowded and not self._has_large_frame and not self._is_node():
            return self._decoder.buffer()[:CROWDED_READ_BYTES]
        return self._decoder.buffer()

    def on_large_frame(self) -> None:
        decoder = self._decoder
        if not decoder.large_size_bytes:
            self._end_large_frame()
        elif not self._has_large_frame:
            self._has_large_frame = True
            self._admit_large_frame()
        elif self._lease is not None:
            self._lease.received_bytes = decoder.filled_bytes

    def _admit_large_frame(self) -> None:
        """Decide on a frame of which the beginning has arrived: read it, wait for memory, or skip it."""
        decoder, budget = self._decoder, self.server.budget
        self._is_frame_deferred = self._held is not None and decoder.large_call_id != self._proof_id
        self._unauthenticated_frame_bytes = 0
        if self._is_frame_deferred:
            self._unauthenticated_frame_bytes = decoder.filled_bytes
        elif not self._is_node():
            refusal = budget.refusal_of(self.caller)
            if refusal is None:
                self._lease = budget.reserve(
                    self.caller, decoder.large_size_bytes, on_granted=self._update_intake, on_stalled=self._stalled
                )
            else:
                if decoder.large_size_bytes > UNAUTHENTICATED_REQUEST_BYTES_MAX:
                    self._cut_off_status = error_status(refusal)
                    decoder.cut_off()
                self._unauthenticated_frame_bytes = decoder.large_size_bytes
        self._update_intake()

    def _is_node(self) -> bool:
        if self.caller.is_node or self.server.slots.has_node_slot(self):
            return True
        return self._claims_to_be_node and self._guarded(NODES_ONLY) is None

    def _is_unauthenticated(self) -> bool:
        return not self._is_node() and self.server.budget.refusal_of(self.caller) is not None

    def _end_large_frame(self) -> None:
        """Pass the frame's memory on to the call that it has opened, or return it."""
        lease, self._lease = self._lease, None
        self._has_large_frame = self._is_frame_deferred = False
        self._unauthenticated_frame_bytes = 0
        if lease is not None:
            lease.is_arriving = False
            call_id = self._decoder.large_call_id
            call = None if self.is_closed or not self._decoder.is_large_open else self.calls.get(call_id)
            if call is None:
                lease.release()
            elif isinstance(call, DirectCall):
                self._leases[call_id] = lease
            else:
                call.add_done_callback(lambda _: lease.release())
        self._update_intake()

    def _refuse_cut_off(self, kind: int, call_id: int, payload: frames.Buffer) -> None:
        """Refuse a request that is too large for an unauthenticated caller; the connection goes on."""
        if kind != frames.OPEN or call_id in self.calls:
            raise frames.FrameError("a frame is too large for a connection that has not authenticated")
        flags, method_id, _ = frames.OPEN_FIELDS.unpack_from(payload)
        self._read_opening(flags, method_id, payload)
        self.send(frames.STATUS, call_id, self._cut_off_status)

    def _update_intake(self) -> None:
        """Report what is held before authentication, and read on unless something has to wait."""
        held_bytes = (
            self._held_size_bytes + self._proof_size_bytes + self._unauthenticated_frame_bytes + self._unsent_bytes
        )
        if held_bytes or self._evict is not None:
            evict = self._evict or self._evicted
            self._evict = evict if held_bytes else None
            self.server.budget.unauthenticated.hold(evict, held_bytes)
        is_waiting = self._lease is not None and not self._lease.is_granted
        self.block_reading(is_waiting or self._is_frame_deferred or self._held_size_bytes > HELD_SIZE_BYTES_MAX)

    def _stalled(self) -> None:
        self.server.budget.evictions_total += 1
        self.fail(frames.FrameError(STALLED))

    def _evicted(self) -> None:
        self.server.budget.evictions_total += 1
        self.fail(ConnectionAbortedError(EVICTED))

    # Calls.

    def _open(self, call_id: int, payload: frames.Buffer) -> None:
        if len(payload) < frames.OPEN_FIELDS.size:
            raise frames.FrameError("an opening frame is truncated")
        flags, method_id, deadline_ms = frames.OPEN_FIELDS.unpack_from(payload)
        position = frames.OPEN_FIELDS.size
        server = self.server
        if (
            flags == frames.HAS_MESSAGE
            and (direct := self._direct_methods.get(method_id)) is not None
            and self._admission is None
            and not server.is_stopping
            and len(self.calls) < self.options.calls_max
            and call_id not in self.calls
        ):
            # The common case; what follows would find the same.
            self._run(direct, call_id, deadline_ms, payload, position)
            return
        position, block = self._read_opening(flags, method_id, payload)
        if call_id in self.calls:
            raise frames.FrameError(f"call id {call_id} is in use")
        method = self._methods.get(method_id)
        if method is None:
            raise frames.FrameError(f"method id {method_id} was not defined")
        has_message = bool(flags & frames.HAS_MESSAGE)
        try:
            client = self._client_named_in(block, method.path) if block else None
        except errors.LogClusterError as error:
            self.send(frames.STATUS, call_id, error_status(error))
            return
        refusal = self._refusal(method, block, has_message, client)
        if refusal is not None or isinstance(method, _Refusal):
            self.send(frames.STATUS, call_id, refusal or b"")
            return
        if has_message:
            self._run(method, call_id, deadline_ms, payload, position, block, client)
            return
        call = self._start(method, call_id, self._deadline(deadline_ms), block, client)
        self._hold_behind(call, method.path)
        call.open_inbox(self.options.stream_credit_bytes)
        call.start(None)

    def _client_named_in(self, block: frames.Buffer, path: str) -> Caller | None:
        """Return the client on whose behalf a node makes a call. A malformed block ends the connection."""
        if len(block) > self.options.metadata_size_bytes_max:
            return None  # the call is refused
        for key, value in frames.decode_metadata(block):
            if key == ON_BEHALF_OF_KEY:
                self.server.guard(self.caller, NODES_ONLY)
                client = decode_caller(value)
                self.server.guard(client, path)
                return client
        return None

    def _read_opening(self, flags: int, method_id: int, payload: frames.Buffer) -> tuple[int, frames.Buffer]:
        """Define the method if the frame names it; returns where the message begins, and the metadata block."""
        position = frames.OPEN_FIELDS.size
        name: frames.Buffer | None = None
        block: frames.Buffer = b""
        if flags & frames.HAS_NAME:
            position, name = frames.read_sized(payload, position, frames.SIZE_U16)
        if flags & frames.HAS_METADATA:
            position, block = frames.read_sized(payload, position, frames.SIZE_U32)
        if name is not None:
            self._define(method_id, name[:METHOD_NAME_LENGTH_MAX].decode("utf-8", "replace"), block)
        return position, block

    def _run(
        self,
        method: BoundMethod,
        call_id: int,
        deadline_ms: int,
        payload: frames.Buffer,
        position: int,
        block: frames.Buffer = b"",
        client: Caller | None = None,
    ) -> None:
        """Run a call whose only message is what `payload` has from `position` on."""
        server = self.server
        deadline = self.heard_at + deadline_ms / 1000 if deadline_ms else None
        if deadline is not None and deadline < self.deadlines.armed_for:
            self.deadlines.watch(deadline)
        measure = method.measure
        if measure is not None:
            measure.request_size_bytes += len(payload) - position
        is_small = len(payload) < frames.LARGE_FRAME_SIZE_BYTES
        request = method.deserialize(payload[position:] if is_small else memoryview(payload)[position:])
        behaviour, boundary = method.direct, server.boundary
        shares = boundary.shares
        if behaviour is None or type(request) is Unparsed or (shares is not None and shares.is_timing):
            self._start(method, call_id, deadline, block, client).start(request)
            return
        server.calls_total += 1
        server.direct_calls += 1
        self.calls[call_id] = call = DirectCall(self, call_id, method, deadline)
        try:
            behaviour(request, client or self.caller, call.answer)
        except TooLargeForOneTurn:
            server.calls_total -= 1
            server.direct_calls -= 1
            self._start(method, call_id, deadline, block, client).start(request)
        except Exception as error:  # noqa: BLE001 - there is no other interceptor
            call.stop_now(*boundary.failure(method.path, error))

    def _start(
        self, method: BoundMethod, call_id: int, deadline: float | None, block: frames.Buffer, client: Caller | None
    ) -> ServerCall:
        self.server.calls_total += 1
        self.calls[call_id] = call = ServerCall(self, call_id, method)
        call.metadata_block = block
        call.on_behalf_of = client
        call.deadline = deadline
        return call

    def _deadline(self, deadline_ms: int) -> float | None:
        """When a call is over that was given so long; it is watched from now on."""
        if not deadline_ms:
            return None
        deadline = self.heard_at + deadline_ms / 1000
        self.deadlines.watch(deadline)
        return deadline

    @property
    def is_backlogged(self) -> bool:
        """The peer has asked for so much more than it takes that no further large response is queued."""
        return self._count_output() > UNSENT_BYTES_MAX or (self._output is not None and self._output.is_far_over_share)

    def send_status(
        self, call_id: int, code: grpc.StatusCode, details: str, trailing: frames.MetadataItems = ()
    ) -> None:
        """End a call with a status; trailing metadata that are too large stay here."""
        block = frames.encode_metadata(trailing)
        if len(block) > self.options.metadata_size_bytes_max:
            block = b""
        if not self.is_closed:
            self.send(frames.STATUS, call_id, frames.encode_status(code.value[0], details, block))

    def direct_call_ended(self, call_id: int) -> None:
        """Free the slot of a call that ran without a task."""
        self.calls.pop(call_id, None)
        if self._leases and call_id in self._leases:
            self._leases.pop(call_id).release()
        server = self.server
        server.direct_calls -= 1
        if server.idle_waiters:
            server.finished(None)

    def _hold_behind(self, call: ServerCall, path: str) -> None:
        """Let what follows an authentication wait for its end: who is sure to come in sends its calls right behind."""
        if path == AUTHENTICATE and not self._is_proven:
            self._held, self._proof_id = [], call.call_id
            call.add_done_callback(self._release)

    def _hold(self, held: list[frames.Frame], frame: frames.Frame) -> None:
        held.append(frame)
        self._held_size_bytes += len(frame[2]) + 2 * frames.MESSAGE_OVERHEAD_BYTES
        self._update_intake()

    def _is_held(self, held: list[frames.Frame], frame: frames.Frame) -> bool:
        """During an authentication: hold a frame of another call, or count one of the authentication itself."""
        if frame[1] != self._proof_id:
            self._hold(held, frame)
            return True
        self._proof_size_bytes += len(frame[2])
        if self._proof_size_bytes > UNAUTHENTICATED_REQUEST_BYTES_MAX:
            raise frames.FrameError("the authentication messages are too large")
        self._update_intake()
        return False

    def _release(self, _call: object) -> None:
        """Go on with the frames that waited for the authentication; it has ended, well or not."""
        held, self._held = self._held or (), None
        self._held_size_bytes = self._proof_size_bytes = 0
        try:
            for frame in held:
                if self.is_closed:
                    return
                self.on_frame(*frame)
        except frames.FrameError as error:
            self.fail(error)
        if self._is_frame_deferred:
            self._admit_large_frame()
        else:
            self._update_intake()

    def authenticated(self, caller: Caller) -> None:
        """The peer has proved who it is; what it may call is asked for again."""
        self._is_proven = True
        self.caller = caller
        self._unsent_bytes = 0
        self._size_write_buffer()
        if caller.is_node and not caller.is_external:
            self.server.slots.is_node(self)
        self.bind_again()

    def bind_again(self) -> None:
        """Ask again what the peer may call."""
        for number, method in list(self._methods.items()):
            self._set_method(number, method.path)

    def look_at_certificate(self) -> None:
        """Have the peer go, if its certificate has been shut out."""
        refusal = self.server.certificates.refusal_of(self._certificate)
        if refusal is not None:
            self.bind_again()
            self.dismiss(refusal.message)

    def dismiss(self, reason: str) -> None:
        """Have the peer open another connection, where it has to prove again who it is; this one ends soon."""
        if self.is_closed:
            return
        self.send(frames.GOAWAY, 0, reason.encode())
        self.loop.call_later(DISMISSAL_GRACE_MS / 1000, self._dismissed, reason)

    def _dismissed(self, reason: str) -> None:
        for call in list(self.calls.values()):
            call.stop_now(StatusCode.UNAVAILABLE, reason)
        self.close()

    def _refusal(
        self, method: BoundMethod | _Refusal, block: frames.Buffer, has_message: bool, client: Caller | None
    ) -> bytes | None:
        """Return the status of a call that is not to be started; None if it is."""
        server = self.server
        if len(self.calls) >= self.options.calls_max * (1 if client is None else DELEGATED_CALLS_FACTOR):
            server.calls_refused += 1
            return server.overloaded_status
        if not has_message and len(self.calls) >= UNAUTHENTICATED_STREAMS_MAX and self._is_unauthenticated():
            server.calls_refused += 1
            return error_status(errors.Overloaded(calls_max=UNAUTHENTICATED_STREAMS_MAX))
        if server.is_stopping:
            return server.stopping_status
        if isinstance(method, _Refusal):
            return method.status
        if has_message is method.request_streaming:
            return _status(
                StatusCode.UNIMPLEMENTED, f"{method.path} was called with the wrong call type (unary or streaming)"
            )
        if len(block) > self.options.metadata_size_bytes_max:
            return _status(StatusCode.RESOURCE_EXHAUSTED, f"metadata of {len(block)} bytes {SIZE_DETAILS}")
        return None if self._admission is None else self._admit(self._admission, method.path)

    def _admit(self, admission: Admission, path: str) -> bytes | None:
        """Let the connection in with its first call, if it has not come too quickly; otherwise as `_refusal`."""
        if path.startswith(EXEMPT):
            return None
        if not self.caller.is_node and not path.startswith(NODES_ONLY):
            try:
                admission.check(self.caller.address, self.server.connected, int(self.loop.time() * 1000))
            except errors.Overloaded as error:
                return error_status(error)
        self._admission = None
        return None

    def _define(self, method_id: int, path: str, block: frames.Buffer) -> None:
        if not self._methods:
            self.caller = self.caller._replace(client_id=client_id_in(frames.decode_metadata(block)))
        if method_id not in self._methods and len(self._methods) >= METHODS_PER_CONNECTION_MAX:
            raise frames.FrameError("too many method names on one connection")
        self._set_method(method_id, path)

    def _set_method(self, method_id: int, path: str) -> None:
        self._methods[method_id] = method = self._bind(path)
        self._direct_methods.pop(method_id, None)
        if isinstance(method, BoundMethod) and method.direct is not None:
            self._direct_methods[method_id] = method

    def _bind(self, path: str) -> BoundMethod | _Refusal:
        server = self.server
        method = server.method(path)
        if self._claims_to_be_node and path != AUTHENTICATE:
            self._claims_to_be_node = False
            if self._guarded(NODES_ONLY) is None:
                server.slots.is_node(self)
        refusal = self._guarded(path)
        if refusal is not None and method is not None:
            return _Refusal(path, error_status(refusal))
        if not self.is_refused and not server.admits(self, path):
            self.is_refused = True
            self.send(frames.GOAWAY, 0, frames.CONNECTION_LIMIT)
        if self.is_refused:
            return _Refusal(path, server.full_status)
        if method is None and len(self._methods) >= NAMED_METHODS_MAX:
            return _UNKNOWN_METHOD
        return method or _Refusal(path, _status(StatusCode.UNIMPLEMENTED, f"this server has no method {path}"))

    def _guarded(self, path: str) -> errors.LogClusterError | None:
        """Why the peer may not call a method; None if it may."""
        refusal = self.server.certificates.refusal_of(self._certificate)
        if refusal is not None:
            return refusal
        try:
            self.server.guard(self.caller, path)
        except errors.LogClusterError as error:
            return error
        return None


def _status(code: grpc.StatusCode, details: str) -> bytes:
    return frames.encode_status(code.value[0], details, b"")


def error_status(error: errors.LogClusterError) -> bytes:
    code, message, trailing = status_from_error(error)
    return frames.encode_status(code.value[0], message, frames.encode_metadata(trailing))
