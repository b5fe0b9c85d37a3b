"""One connection of an MQTT client: its handshake, its deadlines, and the ways in which it ends.

When the client closes the socket, the packets that it has sent are still applied. When the broker ends the connection,
it first acknowledges the messages that it has passed on, for at most `SETTLE_TIMEOUT_MS`.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, cast

from logcluster.api.client_ports import peer_of
from logcluster.api.mqtt import websocket
from logcluster.api.mqtt.conversation import Conversation
from logcluster.api.mqtt.intake import UNRESERVED_BYTES_MAX, Intake
from logcluster.api.mqtt.link import Link
from logcluster.api.mqtt.scheduler import SHARE_COST_MAX
from logcluster.api.mqtt.terms import CONNECT_BYTES_MAX, Terms, session_request, terms_of
from logcluster.broker.authentication.logins import Login
from logcluster.broker.health.isolation import ISOLATED
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.decoding import decode, protocol_version
from logcluster.core.mqtt.codec.fields import locate, violation
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import ASSIGNED_ID_PREFIX, SessionRequest
from logcluster.model.errors import AuthenticationFailed, LogClusterError, Overloaded
from logcluster.model.limits import KIB
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.rpc.request_budget import EVICTED, STALLED

if TYPE_CHECKING:
    from logcluster.api.mqtt.listener import MqttListener

CHECK_INTERVAL_MS: Final = 500
"""Deadlines are counted in checks rather than timed, so that a stalled broker does not blame its clients."""
CONNECT_TIMEOUT_MS: Final = 10_000
OPEN_TIMEOUT_MS: Final = 60_000
"""From CONNECT to CONNACK. Thousands of passwords may be waiting for their turn."""
ABANDONED_MS: Final = 1_000
"""A client that has left without sending anything after CONNECT keeps its place among the passwords for this long."""
CLOGGED_TIMEOUT_MS: Final = 60_000
SETTLE_TIMEOUT_MS: Final = 2_000
LINGER_TIMEOUT_MS: Final = 2_000
HANDSHAKE_READ_BYTES: Final = 4 * KIB
SERVE_COST: Final = 4
CONNECT_COST: Final = 600
"""Includes the first steps of the login and of the session."""

SHUTDOWN: Final = MqttError(Reason.SERVER_SHUTTING_DOWN, "the broker is shutting down")
_UNKNOWN_VERSION: Final = Terms(p.V3)


class MqttConnection(LaneProtocol):
    """Created by the listener for each client. It is the `Receiver` of its session.

    Attributes:
        is_finished: the session, if there was one, has been closed.
    """

    __slots__ = (
        "_certificate", "_context", "_conversation", "_deadline_ms", "_error", "_has_ended_input", "_has_received",
        "_intake", "_is_ending", "_is_external", "_is_lost", "_is_new", "_keep_alive_ms", "_link", "_listener",
        "_login", "_opening", "_opening_bytes", "_pause", "_peer", "_rights_version", "_silent_ms", "_terms", "is_due",
        "is_finished",
    )  # fmt: skip

    def __init__(self, listener: MqttListener, *, is_external: bool) -> None:
        self._listener = listener
        self._context = listener.context
        self._is_external = is_external
        self._intake = Intake()
        self._terms = _UNKNOWN_VERSION
        self._login: Login | None = None
        self._conversation: Conversation | None = None
        self._opening: asyncio.Task[None] | None = None
        self._pause: asyncio.TimerHandle | None = None
        self._error: MqttError | None = None
        self._deadline_ms: int | None = CONNECT_TIMEOUT_MS
        """The time that remains for the current stage; None while the connection is open."""
        self._keep_alive_ms = self._silent_ms = self._opening_bytes = 0
        self._rights_version = self._context.rights_version
        self._is_new = True
        self.is_due = self.is_finished = False
        self._has_received = self._has_ended_input = self._is_ending = self._is_lost = False

    # The transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._link = Link(cast(asyncio.Transport, transport))
        self._peer, self._certificate = peer_of(transport, "mqtt", is_external=self._is_external)
        if not self._listener.ports.admit(self):
            self.abort()
            return
        if self._context.is_isolated():  # before CONNACK, which would reset the client's backoff
            self.end(MqttError(Reason.SERVER_UNAVAILABLE, ISOLATED))
            self.abort()
            return
        try:
            wait_ms = self._context.quotas.connected(self._peer.address)
        except Overloaded as error:
            self.end(MqttError(Reason.CONNECTION_RATE_EXCEEDED, error.message))
            self.abort()
            return
        if wait_ms:
            self._deadline_ms = wait_ms + CONNECT_TIMEOUT_MS
            self._pause_for(wait_ms)

    def get_buffer(self, sizehint: int) -> memoryview:
        space = self._listener.space
        return space[:HANDSHAKE_READ_BYTES] if self._login is None and not self._is_ending else space

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_ending:
            return
        data, link, intake = bytes(self._listener.space[:nbytes]), self._link, self._intake
        self._has_received = True
        if self._is_new:
            self._is_new = False
            if data[0] == websocket.FIRST_BYTE:
                link.websocket = websocket.WebSocket(link.write, self._context.settings.websocket_origins)
        if link.websocket is None:
            intake.feed(data)
            if len(intake.data) >= UNRESERVED_BYTES_MAX:
                self._regulate()
        else:
            link.websocket.received += data
            self._regulate()
        self._context.scheduler.wake(self)
        if self._login is None:
            self._count_unauthenticated()

    def eof_received(self) -> bool:
        self._has_ended_input = True
        self.wake()
        return not (self._peer.is_encrypted or self._link.is_closed)  # the client may still read responses

    def connection_lost(self, exc: Exception | None) -> None:
        self._has_ended_input = self._is_lost = True
        self._link.set_full(False)
        self.wake()

    def pause_writing(self) -> None:
        self._link.set_full(True)

    def resume_writing(self) -> None:
        self._link.set_full(False)
        self.wake()

    # The session

    def on_outgoing(self) -> None:
        if self._conversation is not None:
            self._conversation.has_outgoing = True
            self._context.scheduler.wake(self)

    def on_ended(self, error: MqttError) -> None:
        self.end(error)

    # Work

    def wake(self) -> None:
        self._context.scheduler.wake(self)

    def serve(self) -> int:
        """Do a share of whatever is possible, write once, and return the cost."""
        link, quotas = self._link, self._context.quotas
        began_ns = quotas.processor.used_ns() if quotas.is_timing else None
        try:
            cost = self._work()
        except Exception as error:  # noqa: BLE001 - other connections go on
            cost = CONNECT_COST
            self.end(self._context.reportable(error))
        if self._is_ending:
            return cost + self._wind_up()
        if link.out:
            cost += link.flush()
        if not link.is_reading:
            self._regulate()
        if began_ns is not None and self._login is not None and self._pause is None:
            self._pause_for(quotas.requested(self._login.caller, (quotas.processor.used_ns() - began_ns) / 1e9))
        return cost

    def _work(self) -> int:
        conversation, link, intake, cost = self._conversation, self._link, self._intake, SERVE_COST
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
            if conversation.has_outgoing and not (link.is_full or self._has_ended_input):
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
        layer, intake, conversation = self._link.websocket, self._intake, self._conversation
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
        layer = self._link.websocket
        has_room = self._intake.has_room if layer is None else len(layer.received) < UNRESERVED_BYTES_MAX
        self._link.set_reading(has_room)

    def _reserve(self, conversation: Conversation) -> None:
        """Keep a lease from the header of a large packet until the packet has been applied."""
        intake = self._intake
        if intake.lease is not None and not intake.lease.is_arriving and conversation.held is None:
            intake.release()
        if intake.lease is None and intake.needed_bytes > max(UNRESERVED_BYTES_MAX, len(intake.data)):
            assert self._login is not None, "a conversation follows a login"
            intake.lease = self._context.budget.reserve(
                self._login.caller, intake.needed_bytes, on_granted=self.wake, on_stalled=self._stalled
            )

    def _count_unauthenticated(self) -> None:
        layer = self._link.websocket
        size_bytes = self._opening_bytes + len(self._intake.data) + (0 if layer is None else len(layer.received))
        self._context.budget.unauthenticated.hold(self._evicted, size_bytes)

    def _evicted(self) -> None:
        self._context.budget.evictions_total += 1
        self.end(MqttError(Reason.SERVER_BUSY, EVICTED))

    def _stalled(self) -> None:
        self._context.budget.evictions_total += 1
        self.end(MqttError(Reason.SERVER_BUSY, STALLED))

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
        self._terms = terms_of(connect, version, self._context.settings)
        assigned_id = None if connect.client_id else ASSIGNED_ID_PREFIX + self._context.random_id().hex()
        request = session_request(connect, self._terms, assigned_id)
        self._keep_alive_ms, self._deadline_ms = connect.keep_alive_s * 1_500, OPEN_TIMEOUT_MS
        self._opening = self._context.scope.spawn(self._open(connect, request, assigned_id), name="connect")
        return CONNECT_COST + end

    async def _open(self, connect: p.Connect, request: SessionRequest, assigned_id: str | None) -> None:
        context, terms = self._context, self._terms
        try:
            login = self._login = await self._log_in(connect, assigned_id or connect.client_id)
            context.budget.unauthenticated.hold(self._evicted, 0)
            session = await context.sessions.connect(login.caller, request, self)
        except Exception as error:  # noqa: BLE001 - other connections go on
            self._opening = None
            self.end(context.reportable(error))
            return
        self._opening = None
        if self._is_ending:  # the cancellation came too late
            session.close(publishes_will=True)
            return
        self._deadline_ms, self._silent_ms, self._has_received = None, 0, True
        self._conversation = Conversation(self, context, self._link, session, login.caller, terms)
        self._link.out.append(terms.acceptance(assigned_id, is_present=session.is_present, expiry_s=session.expiry_s))
        self.wake()

    async def _log_in(self, connect: p.Connect, client_id: str) -> Login:
        credentials = None
        # Some libraries send an empty user name, or a name beside a certificate, without a password.
        if connect.password or (connect.user_name and self._certificate is None):
            credentials = connect.user_name or "", (connect.password or b"").decode(errors="replace")
        try:
            return await self._context.logins.admit(credentials, self._peer, self._certificate, client_id)
        except AuthenticationFailed as error:
            reason = Reason.NOT_AUTHORIZED if credentials is None else Reason.BAD_USER_NAME_OR_PASSWORD
            raise MqttError(reason, error.message) from error
        except Overloaded as error:
            raise MqttError(Reason.SERVER_BUSY, error.message) from error

    # Deadlines

    def check(self) -> None:
        """End the connection if it has missed a deadline, or may no longer stay. Called every `CHECK_INTERVAL_MS`."""
        if self._context.is_isolated():
            self.end(MqttError(Reason.SERVER_UNAVAILABLE, ISOLATED))
            self._close_socket()  # pending outcomes are unlikely to arrive
        if self._deadline_ms is not None:
            self._check_stage(self._deadline_ms - CHECK_INTERVAL_MS)
            return
        link = self._link
        # A client that the broker does not read cannot be heard. That is its own fault only if it does not read either.
        if self._has_received or self._has_ended_input or not (link.is_reading or link.is_clogged):
            self._has_received, self._silent_ms = False, 0
        else:
            self._silent_ms += CHECK_INTERVAL_MS
        if link.is_clogged and (self._silent_ms >= CLOGGED_TIMEOUT_MS or self._has_ended_input):
            self.end(MqttError(Reason.QUOTA_EXCEEDED, "the client does not read its responses"))
        elif 0 < self._keep_alive_ms <= self._silent_ms:
            message = f"the client was silent for 1.5 times its keep-alive of {self._keep_alive_ms // 1_500} s"
            self.end(MqttError(Reason.KEEP_ALIVE_TIMEOUT, message))
        elif (login := self._login) is not None and (
            self._rights_version != self._context.rights_version or login.can_expire
        ):
            self._rights_version = self._context.rights_version
            try:
                self._context.logins.check(login, self._certificate)
            except LogClusterError as error:
                self.end(self._context.reportable(error))

    def _check_stage(self, remaining_ms: int) -> None:
        self._deadline_ms = remaining_ms
        if remaining_ms >= 0:
            has_left = self._has_ended_input and self._opening is not None and not self._intake.data
            if has_left and self._login is None and OPEN_TIMEOUT_MS - remaining_ms > ABANDONED_MS:
                self.end(None)
        elif self._link.is_closed:
            self._deadline_ms = LINGER_TIMEOUT_MS
            if not self._is_lost:
                self._link.transport.abort()
        elif self._is_ending:
            self._close_socket()
        elif self._opening is not None:
            self.end(MqttError(Reason.SERVER_UNAVAILABLE, f"no session within {OPEN_TIMEOUT_MS // 1000} s"))
        else:
            self.end(violation(f"no CONNECT within {CONNECT_TIMEOUT_MS // 1000} s"))

    # Ending

    def end(self, error: MqttError | None) -> None:
        """Take no more input, and close the connection. `error` is None if the client has ended it."""
        if self._is_ending:
            return
        self._is_ending, self._deadline_ms = True, SETTLE_TIMEOUT_MS
        if error is not None:
            self._error = MqttError(error.reason, error.message)  # without the traceback, which holds the input
            if error is not SHUTDOWN:
                self._listener.count_ending(self._peer, self._login, error)
        if self._conversation is not None:
            self._conversation.stop()
        for waiting in (self._opening, self._pause):
            if waiting is not None:
                waiting.cancel()
        self._intake.discard()
        if self._link.websocket is not None:
            self._link.websocket.received.clear()
        self._context.budget.unauthenticated.hold(self._evicted, 0)
        self.wake()

    def shut_down(self) -> None:
        """Acknowledge the messages that are being stored, and close with reason 0x8B."""
        self.end(SHUTDOWN)

    def abort(self) -> None:
        """Close at once, without waiting for anything."""
        self.shut_down()
        self._close_socket()
        self._link.close(lingers=False)
        self._close_session()

    def _wind_up(self) -> int:
        link, cost = self._link, 0
        if self.is_finished or self._conversation is None or self._conversation.is_settled:
            cost = 0 if self.is_finished else CONNECT_COST // 2
            self._close_session()
            self._close_socket()
            if self._is_lost:
                self._listener.ports.remove(self)
                self._conversation = None  # it refers back to this object
        return cost + link.flush() if link.out else cost

    def _close_socket(self) -> None:
        link, error = self._link, self._error
        if link.is_closed:
            return
        if error is not None and self._conversation is not None:
            link.out.append(self._terms.farewell(error))
        elif error is not None and (
            self._terms is not _UNKNOWN_VERSION or error.reason == Reason.UNSUPPORTED_PROTOCOL_VERSION
        ):
            link.out.append(self._terms.refusal(error))
        self._deadline_ms = LINGER_TIMEOUT_MS
        link.close(lingers=error is not None and not self._has_ended_input)

    def _close_session(self) -> None:
        if self.is_finished:
            return
        self.is_finished = True
        if (conversation := self._conversation) is not None:
            try:
                conversation.close(self._error)
            except Exception as error:  # noqa: BLE001 - other connections go on
                self._context.reportable(error)
