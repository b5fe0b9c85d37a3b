"""One connection of an MQTT client: its handshake, its deadlines, and the ways in which it ends.

When the client closes the socket, the packets that it has sent are still applied. When the broker ends the connection,
it first acknowledges the messages that it has passed on, for at most `SETTLE_TIMEOUT_MS`.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from logcluster.broker.authentication.logins import Login
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import locate, violation
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import ASSIGNED_ID_PREFIX, SessionRequest
from logcluster.model.errors import AuthenticationFailed, Overloaded
from logcluster.model.limits import KIB
from logcluster.protocols.connections.connection import Cause, ClientConnection
from logcluster.protocols.mqtt.core.decoding import decode, protocol_version
from logcluster.protocols.mqtt.listener import websocket
from logcluster.protocols.mqtt.listener.conversation import Conversation
from logcluster.protocols.mqtt.listener.intake import UNRESERVED_BYTES_MAX, Intake
from logcluster.protocols.mqtt.listener.link import Link
from logcluster.protocols.mqtt.listener.listener import CHECK_INTERVAL_MS, CONNECT_TIMEOUT_MS, MqttListener
from logcluster.protocols.mqtt.listener.scheduler import SHARE_COST_MAX
from logcluster.protocols.mqtt.listener.terms import CONNECT_BYTES_MAX, Terms, session_request, terms_of

OPEN_TIMEOUT_MS: Final = 60_000
"""From CONNECT to CONNACK. Thousands of passwords may be waiting for their turn."""
ABANDONED_MS: Final = 1_000
"""A client that has left without sending anything after CONNECT keeps its place among the passwords for this long."""
SETTLE_TIMEOUT_MS: Final = 2_000
HANDSHAKE_READ_BYTES: Final = 4 * KIB
SERVE_COST: Final = 4
CONNECT_COST: Final = 600
"""Includes the first steps of the login and of the session."""

SHUTDOWN: Final = MqttError(Reason.SERVER_SHUTTING_DOWN, "the broker is shutting down")
_UNKNOWN_VERSION: Final = Terms(p.V3)
_REASONS: Final = {
    Cause.UNAVAILABLE: Reason.SERVER_UNAVAILABLE,
    Cause.RATE_EXCEEDED: Reason.CONNECTION_RATE_EXCEEDED,
    Cause.EVICTED: Reason.SERVER_BUSY,
    Cause.STALLED: Reason.SERVER_BUSY,
    Cause.NOT_READING: Reason.QUOTA_EXCEEDED,
    Cause.REVOKED: Reason.NOT_AUTHORIZED,
}


class MqttConnection(ClientConnection):
    """It is the `Receiver` of its session."""

    __slots__ = (
        "_conversation", "_error", "_has_ended_input", "_has_received", "_intake", "_is_ending", "_is_finished",
        "_is_new", "_keep_alive_ms", "_opening", "_opening_bytes", "_pause", "_silent_ms", "_terms", "is_due",
    )  # fmt: skip
    listener: MqttListener
    socket: Link

    def __init__(self, listener: MqttListener, *, is_external: bool) -> None:
        super().__init__(listener, is_external=is_external)
        self._intake = Intake()
        self._terms = _UNKNOWN_VERSION
        self._conversation: Conversation | None = None
        self._opening: asyncio.Task[None] | None = None
        self._pause: asyncio.TimerHandle | None = None
        self._error: MqttError | None = None
        self._keep_alive_ms = self._silent_ms = self._opening_bytes = 0
        self._is_new = True
        self.is_due = self._is_finished = False
        self._has_received = self._has_ended_input = self._is_ending = False

    # The transport

    def make_socket(self, transport: asyncio.Transport) -> Link:
        return Link(transport, self.listener.rules.write_buffer_bytes)

    def begin(self, wait_ms: int) -> None:
        self._pause_for(wait_ms)

    def get_buffer(self, sizehint: int) -> memoryview:
        space = self.listener.space
        return space[:HANDSHAKE_READ_BYTES] if self.login is None and not self._is_ending else space

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_ending:
            return
        data, link, intake = bytes(self.listener.space[:nbytes]), self.socket, self._intake
        self._has_received = True
        if self._is_new:
            self._is_new = False
            if data[0] == websocket.FIRST_BYTE:
                link.websocket = websocket.WebSocket(link.write, self.listener.settings.websocket_origins)
        if link.websocket is None:
            intake.feed(data)
            if len(intake.data) >= UNRESERVED_BYTES_MAX:
                self._regulate()
        else:
            link.websocket.received += data
            self._regulate()
        self.listener.scheduler.wake(self)
        if self.login is None:
            self.account()

    def eof_received(self) -> bool:
        self._has_ended_input = True
        self.wake()
        return not (self.peer.is_encrypted or self.socket.is_shut)  # the client may still read responses

    def on_lost(self) -> None:
        self._has_ended_input = True
        self.wake()

    def on_writable(self) -> None:
        self.wake()

    # The session

    def on_outgoing(self) -> None:
        if self._conversation is not None:
            self._conversation.has_outgoing = True
            self.listener.scheduler.wake(self)

    def on_ended(self, error: MqttError) -> None:
        self.end(error)

    # Work

    def wake(self) -> None:
        self.listener.scheduler.wake(self)

    def serve(self) -> int:
        """Do a share of whatever is possible, write once, and return the cost."""
        link, quotas = self.socket, self.listener.quotas
        began_ns = quotas.processor.used_ns() if quotas.is_timing else None
        try:
            cost = self._work()
        except Exception as error:  # noqa: BLE001 - other connections go on
            cost = CONNECT_COST
            self.end(self.listener.reportable(error))
        if self._is_ending:
            return cost + self._wind_up()
        if link.out:
            cost += link.flush()
        if self._conversation is not None and (link.is_full or self._conversation.is_paused):
            self.account()
            self._conversation.regulate()
        if not link.is_reading:
            self._regulate()
        if began_ns is not None and self.login is not None and self._pause is None:
            self._pause_for(quotas.requested(self.caller, (quotas.processor.used_ns() - began_ns) / 1e9))
        return cost

    def _work(self) -> int:
        conversation, link, intake, cost = self._conversation, self.socket, self._intake, SERVE_COST
        if conversation is not None and conversation.runs:
            cost += conversation.settle()
        if self._is_ending or self._pause is not None or link.is_clogged:
            return cost
        if link.websocket is not None:
            cost += self._unwrap(link.websocket)
        if conversation is None:
            if self._opening is None and len(intake.data) >= intake.needed_bytes:
                cost += self._read_connect()
        else:
            if conversation.held is not None:
                cost += conversation.resume()
            if len(intake.data) >= intake.needed_bytes:
                cost += conversation.read(intake)
            if intake.lease is not None or intake.needed_bytes > UNRESERVED_BYTES_MAX:
                self._reserve(conversation)
            if conversation.has_outgoing and not self._has_ended_input:
                cost += conversation.deliver()
        if link.websocket is not None and link.websocket.can_decode and intake.has_room:
            self.wake()
        if self._has_ended_input and self._is_drained():
            self.end(None)
        return cost

    def _unwrap(self, layer: websocket.WebSocket) -> int:
        cost = 0
        while cost < SHARE_COST_MAX and layer.can_decode and self._intake.has_room:
            data, spent = layer.decode()
            self._intake.feed(data)
            cost += spent
        self._has_ended_input |= layer.has_ended
        return cost

    def _is_drained(self) -> bool:
        """Whether no complete packet waits. If so, nothing will wake the connection for its input again."""
        layer, intake, conversation = self.socket.websocket, self._intake, self._conversation
        if self._opening is not None or len(intake.data) >= intake.needed_bytes:
            return False
        return not (layer is not None and layer.can_decode) and (conversation is None or conversation.held is None)

    def _pause_for(self, wait_ms: int) -> None:
        if wait_ms:
            self._pause = asyncio.get_running_loop().call_later(wait_ms / 1000, self._end_pause)

    def _end_pause(self) -> None:
        self._pause = None
        self.wake()

    # Memory

    def _regulate(self) -> None:
        layer = self.socket.websocket
        has_room = self._intake.has_room if layer is None else len(layer.received) < UNRESERVED_BYTES_MAX
        self.socket.set_reading(has_room)

    def _reserve(self, conversation: Conversation) -> None:
        """Keep a lease from the header of a large packet until the packet has been applied."""
        intake = self._intake
        if intake.lease is not None and not intake.lease.is_arriving and conversation.held is None:
            intake.release()
        if intake.lease is None and intake.needed_bytes > max(UNRESERVED_BYTES_MAX, len(intake.data)):
            intake.lease = self.listener.budget.reserve(
                self.caller, intake.needed_bytes, on_granted=self.wake, on_stalled=self.on_stalled
            )

    def input_bytes(self) -> int:
        layer, lease = self.socket.websocket, self._intake.lease
        size_bytes = 0 if lease is not None and lease.is_granted else len(self._intake.data)
        return size_bytes + self._opening_bytes + (0 if layer is None else len(layer.received))

    # The handshake

    def _read_connect(self) -> int:
        intake = self._intake
        data = bytes(intake.data)
        if data[0] != p.FIRST_BYTES[p.CONNECT]:
            raise violation(f"the first packet is not CONNECT; it begins with {data[:8]!r}")
        start, end = locate(data, 0)
        if len(data) < end <= CONNECT_BYTES_MAX:
            intake.needed_bytes = end
            return 0
        self._terms = Terms(version := protocol_version(data, start, end))
        if end > CONNECT_BYTES_MAX:
            raise MqttError(Reason.PACKET_TOO_LARGE, f"CONNECT is larger than {CONNECT_BYTES_MAX} bytes")
        connect = cast(p.Connect, decode(data[0], data, start, end, version))
        intake.data, intake.needed_bytes, self._opening_bytes = data[end:], 1, end
        self._terms = terms_of(connect, version, self.listener.settings)
        assigned_id = None if connect.client_id else ASSIGNED_ID_PREFIX + self.listener.random_id().hex()
        request = session_request(connect, self._terms, assigned_id)
        self._keep_alive_ms, self.deadline_ms = connect.keep_alive_s * 1_500, OPEN_TIMEOUT_MS
        self._opening = self.listener.scope.spawn(self._open(connect, request, assigned_id), name="connect")
        return CONNECT_COST + end

    async def _open(self, connect: p.Connect, request: SessionRequest, assigned_id: str | None) -> None:
        context, terms = self.listener, self._terms
        try:
            login = await self._log_in(connect, assigned_id or connect.client_id)
            self._opening_bytes = 0
            session = await context.sessions.connect(login.caller, request, self)
        except Exception as error:  # noqa: BLE001 - other connections go on
            self._opening = None
            self.end(context.reportable(error))
            return
        self._opening = None
        if self._is_ending:  # the cancellation came too late
            session.close(publishes_will=True)
            return
        self.deadline_ms, self._silent_ms, self._has_received = None, 0, True
        self._conversation = Conversation(self, context, self.socket, session, login.caller, terms)
        self.socket.out.append(terms.acceptance(assigned_id, is_present=session.is_present, expiry_s=session.expiry_s))
        self.wake()

    async def _log_in(self, connect: p.Connect, client_id: str) -> Login:
        credentials = None
        # Some libraries send an empty user name, or a name beside a certificate, without a password.
        if connect.password or (connect.user_name and self.certificate is None):
            credentials = connect.user_name or "", (connect.password or b"").decode(errors="replace")
        try:
            return await self.log_in(credentials, client_id)
        except AuthenticationFailed as error:
            reason = Reason.NOT_AUTHORIZED if credentials is None else Reason.BAD_USER_NAME_OR_PASSWORD
            raise MqttError(reason, error.message) from error
        except Overloaded as error:
            raise MqttError(Reason.SERVER_BUSY, error.message) from error

    # Deadlines

    def on_check(self) -> None:
        if self._opening is not None and self.login is None and self._has_ended_input and not self._intake.data:
            self._silent_ms += CHECK_INTERVAL_MS
            if self._silent_ms > ABANDONED_MS:
                self.end(None)
        if self._conversation is None:
            return
        self._conversation.check()
        link = self.socket
        # A client that the broker does not read cannot be heard. That is its own fault only if it does not read either.
        if self._has_received or self._has_ended_input or not (link.is_reading or link.is_clogged):
            self._has_received, self._silent_ms = False, 0
        else:
            self._silent_ms += CHECK_INTERVAL_MS
        if link.is_clogged and self._has_ended_input:
            self.refuse(Cause.NOT_READING, "the client does not read its responses")
        elif 0 < self._keep_alive_ms <= self._silent_ms:
            message = f"the client was silent for 1.5 times its keep-alive of {self._keep_alive_ms // 1_500} s"
            self.end(MqttError(Reason.KEEP_ALIVE_TIMEOUT, message))

    def on_deadline(self) -> None:
        if self._is_ending:
            self._close_socket()
        elif self._opening is not None:
            self.end(MqttError(Reason.SERVER_UNAVAILABLE, f"no session within {OPEN_TIMEOUT_MS // 1000} s"))
        else:
            self.end(violation(f"no CONNECT within {CONNECT_TIMEOUT_MS // 1000} s"))

    # Ending

    def refuse(self, cause: Cause, message: str) -> None:
        self.end(MqttError(_REASONS[cause], message))
        if cause is Cause.UNAVAILABLE:
            self._close_socket()  # pending outcomes are unlikely to arrive

    def end(self, error: MqttError | None) -> None:
        """Take no more input, and close the connection. `error` is None if the client has ended it."""
        if self._is_ending:
            return
        self._is_ending, self.deadline_ms = True, SETTLE_TIMEOUT_MS
        if error is not None:
            self._error = MqttError(error.reason, error.message, error.limit)  # its traceback would hold the input
            if error is not SHUTDOWN:
                self.listener.log_ending(self.peer.address, self.login, error)
        if self._conversation is not None:
            self._conversation.stop()
        for waiting in (self._opening, self._pause):
            if waiting is not None:
                waiting.cancel()
        self._intake.discard()
        if self.socket.websocket is not None:
            self.socket.websocket.received.clear()
        self._opening_bytes = 0
        self.wake()

    def shut_down(self) -> None:
        """Acknowledge the messages that are being stored, and close with reason 0x8B."""
        self.end(SHUTDOWN)

    def is_busy(self) -> bool:
        return not self._is_finished

    def on_abort(self) -> None:
        self.shut_down()
        self._close_socket()
        self._close_session()

    def _wind_up(self) -> int:
        link, cost = self.socket, 0
        if self._is_finished or self._conversation is None or self._conversation.is_settled:
            cost = 0 if self._is_finished else CONNECT_COST // 2
            self._close_session()
            self._close_socket()
            if self.is_lost:
                self.release()
                self._conversation = None  # it refers back to this object
        return cost + link.flush() if link.out else cost

    def _close_socket(self) -> None:
        link, error = self.socket, self._error
        if link.is_shut:
            return
        if error is not None and self._conversation is not None:
            link.out.append(self._terms.farewell(error))
        elif error is not None and (
            self._terms is not _UNKNOWN_VERSION or error.reason == Reason.UNSUPPORTED_PROTOCOL_VERSION
        ):
            link.out.append(self._terms.refusal(error))
        self.close(lingers=error is not None and not self._has_ended_input)

    def _close_session(self) -> None:
        if self._is_finished:
            return
        self._is_finished = True
        if (conversation := self._conversation) is not None:
            try:
                conversation.close(self._error)
            except Exception as error:  # noqa: BLE001 - other connections go on
                self.listener.reportable(error)
