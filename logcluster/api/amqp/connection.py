"""One connection of an AMQP client: its handshake, its channels, and the ways in which it ends.

However a connection ends, its channels first apply the commands that they have received.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from logcluster.api.amqp import handshake, methods
from logcluster.api.amqp.channel import Channel
from logcluster.api.amqp.context import ConnectionContext
from logcluster.api.amqp.errors import AmqpError, ReplyCode
from logcluster.api.amqp.gate import PublishGate
from logcluster.api.amqp.intake import Intake
from logcluster.api.amqp.link import Link
from logcluster.api.amqp.memory import ContentMemory
from logcluster.api.amqp.methods import NO_METHOD, Connection, Method
from logcluster.api.client_ports import peer_of
from logcluster.broker.authentication.logins import Login
from logcluster.broker.health.isolation import ISOLATED
from logcluster.core.amqp.frames import HEARTBEAT, METHOD, PROTOCOL_HEADER
from logcluster.core.amqp.tables import MalformedData
from logcluster.model.errors import AuthenticationFailed, LogClusterError, RequestError, UnavailableError
from logcluster.model.limits import MIB
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, ConnectionDescription
from logcluster.rpc.lane.network import LaneProtocol, prepare_transport
from logcluster.rpc.request_budget import EVICTED, STALLED

if TYPE_CHECKING:
    from logcluster.api.amqp.listener import AmqpListener

HANDSHAKE_TIMEOUT_MS: Final = 10_000
CLOSE_OK_TIMEOUT_MS: Final = 3_000
BACKLOG_BYTES_MAX: Final = 4 * MIB
"""While the commands that wait in a connection's channels are larger than this, it is not read."""


class AmqpConnection(LaneProtocol):
    """Created by the listener for each client.

    Args:
        space: the read buffer, which all connections share.
    """

    def __init__(self, listener: AmqpListener, space: memoryview, *, is_external: bool) -> None:
        self._listener = listener
        self._node = listener.context
        self._space = space
        self._is_external = is_external
        self._header = b""
        self._expected: type[Method] | None = Connection.StartOk
        """The next method of the handshake."""
        self._tuning = listener.offer
        self._properties = handshake.ClientProperties()
        self._login: Login | None = None
        self._open: ConnectionContext | None = None
        self._channels: dict[int, Channel] = {}
        self._is_busy = False
        """A method of the connection itself is in progress, so frames wait."""
        self._is_ending = self._is_finished = self._is_dropped = self._owes_close_ok = False
        self._had_virtual_host = False
        self._connected_ms = self._node.clock.now_ms()
        self._deadline_ms: int | None = None

    # The transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        prepare_transport(cast(asyncio.Transport, transport))
        self._peer, self._certificate = peer_of(transport, "amqp", is_external=self._is_external)
        name = transport.get_extra_info("peername")
        self._port = int(name[1]) if isinstance(name, tuple) else 0
        self._link = Link(cast(asyncio.Transport, transport), on_dead=self._hang_up)
        self._intake = Intake(self, self._link, self._node, self._worked)
        if not self._listener.ports.admit(self):
            self.abort()
            return
        if self._node.is_isolated():  # before the handshake, which a client would take for a healthy broker
            self._hang_up(ISOLATED)
            return
        try:
            self._listener.logins.check(None, self._certificate)
            wait_ms = self._node.quotas.connected(self._peer.address)
        except LogClusterError as error:
            self._hang_up(error.message)
            return
        if wait_ms:
            self._intake.pause(wait_ms)
        self._set_deadline(wait_ms + HANDSHAKE_TIMEOUT_MS)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._space if self._open is not None else self._space[: handshake.HANDSHAKE_FRAME_BYTES_MAX]

    def buffer_updated(self, nbytes: int) -> None:
        self._link.has_received = True
        data = bytes(self._space[:nbytes])
        if missing := len(PROTOCOL_HEADER) - len(self._header):
            self._on_header(data[:missing])
            data = data[missing:]
        self._intake.feed(data)
        if self._login is None:
            self._node.budget.unauthenticated.hold(self._evicted, self._intake.reader.buffered_bytes)

    def _on_header(self, data: bytes) -> None:
        self._header += data
        if not PROTOCOL_HEADER.startswith(self._header):
            self._link.send(PROTOCOL_HEADER)
            self._hang_up(f"the client does not speak AMQP 0-9-1; it began with {self._header!r}")
        elif self._header == PROTOCOL_HEADER:
            mechanisms = self._listener.logins.mechanisms(self._certificate)
            self._link.send(handshake.start_frame(self._listener.cluster_id, mechanisms))

    def pause_writing(self) -> None:
        self._link.set_full(True)
        self._link.before_flush(self._refill)

    def resume_writing(self) -> None:
        self._link.set_full(False)
        self._link.before_flush(self._refill)
        asyncio.get_running_loop().call_soon(self._intake.resume)

    def _refill(self) -> None:
        # Each channel is first in turn, or one busy consumer would fill the socket every time.
        if self._channels:
            first = next(iter(self._channels))
            self._channels[first] = self._channels.pop(first)
        for channel in list(self._channels.values()):
            channel.commands.consumers.refill()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_dropped = True
        self._link.mute()
        if self._open is None or self._is_ending:
            self._disconnect()
            return
        self._open.is_ending = True
        self._open.gate.end()
        self._intake.feed(b"")

    def _worked(self, seconds: float) -> int:
        return 0 if self._login is None else self._node.quotas.requested(self._login.caller, seconds)

    # Frames

    def takes_frames(self) -> bool:
        context = self._open
        if context is None or self._is_ending:
            return not self._is_busy
        is_short = context.backlog_bytes >= BACKLOG_BYTES_MAX or (context.memory.is_waiting and not self._is_dropped)
        return not (is_short or self._is_busy or self._link.is_clogged)

    def on_frame(self, kind: int, number: int, payload: bytes) -> None:
        if self._is_ending:
            if kind == METHOD and not number:
                self._on_method_while_ending(payload)
            return
        channel = self._channels.get(number)
        if channel is not None and kind != HEARTBEAT and not (kind == METHOD and payload[:4] == methods.CHANNEL_OPEN):
            channel.on_frame(kind, payload)
            return
        try:
            if kind == METHOD and not number:
                self._on_method(methods.decode(payload))
            elif number or kind != HEARTBEAT:
                self._on_stray_frame(kind, number, payload)
        except Exception as error:  # noqa: BLE001 - other connections go on
            self.fail(self._node.reportable(error), payload[:4] if kind == METHOD else NO_METHOD)

    def on_malformed(self, error: MalformedData) -> None:
        self.fail(self._node.reportable(error), NO_METHOD)

    def on_drained(self) -> None:
        if self._is_dropped:
            self._disconnect()

    def _on_stray_frame(self, kind: int, number: int, payload: bytes) -> None:
        """Handle a frame for which there is no open channel."""
        if kind == HEARTBEAT or not number:
            raise AmqpError(ReplyCode.UNEXPECTED_FRAME, f"unexpected frame of type {kind} on channel {number}")
        if self._open is None:
            raise AmqpError(ReplyCode.CHANNEL_ERROR, "a channel was used before the connection was open")
        if kind == METHOD and payload.startswith(methods.CHANNEL_CLOSE_OK):  # the closes of both sides crossed
            return
        if kind == METHOD and payload.startswith(methods.CHANNEL_CLOSE):
            self._link.send(methods.encode(number, methods.Channel.CloseOk))
            return
        if kind != METHOD or not payload.startswith(methods.CHANNEL_OPEN):
            raise AmqpError(ReplyCode.CHANNEL_ERROR, "expected 'channel.open'")
        if number in self._channels:
            raise AmqpError(ReplyCode.CHANNEL_ERROR, "second 'channel.open' seen")
        if number > (limit := self._tuning.channels_max):
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"channel {number} exceeds the negotiated channel_max ({limit})")
        self._channels[number] = Channel(self._open, number, self._forget_channel)
        self._node.totals.channels += 1
        self._link.send(methods.encode(number, methods.Channel.OpenOk))

    def _forget_channel(self, number: int) -> None:
        if self._channels.pop(number, None) is not None:
            self._node.totals.channels -= 1

    # The connection's own methods

    def _on_method(self, method: Any) -> None:
        kind = type(method)
        if kind is Connection.Close:
            self._owes_close_ok = True
            self._end()
        elif kind is not (self._expected or Connection.UpdateSecret):
            raise AmqpError(ReplyCode.COMMAND_INVALID, f"unexpected method '{methods.name_of(method)}' on channel 0")
        elif kind is Connection.TuneOk:
            self._tuning = handshake.negotiate(self._tuning, method)
            self._link.watch(self._tuning.heartbeat_s)
            self._expected = Connection.Open
        elif kind is Connection.StartOk:
            self._properties = handshake.client_properties(method.client_properties)
            self._begin(partial(self._log_in, method.mechanism, method.response), kind)
        elif kind is Connection.Open:
            self._begin(partial(self._open_virtual_host, method.virtual_host or DEFAULT_VIRTUAL_HOST), kind)
        else:
            self._begin(partial(self._update_secret, method.new_secret), kind)

    def _begin(self, work: Callable[[], Awaitable[None]], kind: type[Method]) -> None:
        async def run() -> None:
            try:
                await work()
            except Exception as error:  # noqa: BLE001 - other connections go on
                refusal = self._node.reportable(error)
                if self._open is None and isinstance(error, UnavailableError):
                    # After 541, kombu would give up instead of retrying or trying the next broker.
                    refusal = AmqpError(ReplyCode.CONNECTION_FORCED, error.message)
                self.fail(refusal, kind.index.to_bytes(4))
            self._is_busy = False
            self._intake.resume()

        self._is_busy = True
        self._node.scope.spawn(run(), name="connection")

    async def _log_in(self, mechanism: str, response: bytes) -> None:
        name = self._properties.connection_name
        try:
            self._login = await self._listener.logins.log_in(mechanism, response, self._peer, self._certificate, name)
        except RequestError as error:
            message = f"Login was refused using authentication mechanism {mechanism}: {error.message}"
            raise AmqpError(ReplyCode.ACCESS_REFUSED, message) from error
        self._node.budget.unauthenticated.hold(self._evicted, 0)
        self._expected = Connection.TuneOk
        self._link.send(handshake.tune_frame(self._tuning))

    async def _open_virtual_host(self, name: str) -> None:
        assert self._login is not None, "the client has logged in"
        node, link, caller = self._node, self._link, self._login.caller
        self._deadline_ms = None  # the catalog has its own
        session = await node.requests.open(caller, name, self)
        if self._is_ending:
            await node.requests.close(session)
            return
        self._open = ConnectionContext(
            listener=node,
            link=link,
            session=session,
            gate=PublishGate(node.clock, link.send if self._properties.takes_blocks else None, node.is_disk_full),
            memory=ContentMemory(node.budget, caller, on_granted=self._resume_soon, on_stalled=self._stalled),
            frame_bytes_max=self._tuning.frame_bytes_max,
            user_name=self._login.user_name,
            takes_cancels=self._properties.takes_cancels,
            fail=self.fail,
            on_progress=self._on_progress,
        )
        self._open.gate.throttle(session.published(0))  # reconnecting does not escape the quota
        self._intake.reader.frame_bytes_max = self._tuning.frame_bytes_max
        self._expected, self._had_virtual_host = None, session.has_virtual_host
        link.send(methods.encode(0, Connection.OpenOk))

    async def _update_secret(self, secret: bytes) -> None:
        assert self._login is not None, "the client has logged in"
        assert self._open is not None, "the connection is open"
        try:
            self._login = await self._listener.logins.renew(self._login, secret, self._peer)
        except AuthenticationFailed as error:
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"the new secret was refused: {error.message}") from error
        self._open.session.caller = self._login.caller
        self._link.send(methods.encode(0, Connection.UpdateSecretOk))

    def _resume_soon(self) -> None:
        asyncio.get_running_loop().call_soon(self._intake.resume)

    def _on_progress(self) -> None:
        assert self._open is not None, "only an open connection has channels"
        # In a cluster without users, the first declaration creates the virtual host.
        self._had_virtual_host = self._had_virtual_host or self._open.session.has_virtual_host
        if self._open.backlog_bytes < BACKLOG_BYTES_MAX // 2:
            self._intake.resume()

    # What the listener and operators use

    def check(self) -> None:
        """Close the connection if it has missed a deadline, or may no longer stay. Called every second."""
        if self._deadline_ms is not None and self._node.clock.monotonic_ms() >= self._deadline_ms:
            if self._is_ending:
                self._disconnect()
            else:
                self._hang_up(f"the handshake did not complete within {HANDSHAKE_TIMEOUT_MS // 1000} s")
        if self._is_ending:
            return
        if self._node.is_isolated():
            self.force_close(ISOLATED)
            return
        try:
            self._listener.logins.check(self._login, self._certificate)
        except LogClusterError as error:
            self.force_close(error.message)
            return
        if (context := self._open) is not None:
            context.gate.check()
            had, self._had_virtual_host = self._had_virtual_host, context.session.has_virtual_host
            if had and not self._had_virtual_host:
                self.force_close(f"vhost '{context.session.virtual_host}' is deleted")

    def describe(self) -> ConnectionDescription:
        context = self._open
        assert context is not None, "only open connections are listed"
        session, commands = context.session, [channel.commands for channel in self._channels.values()]
        assert session.owner is not None, "a connection's session has an owner"
        return ConnectionDescription(
            broker_id=session.owner.broker_id,
            connection_id=session.owner.connection_id,
            protocol="AMQP 0-9-1",
            virtual_host=session.virtual_host,
            principal=session.caller.principal,
            address=self._peer.address,
            port=self._port,
            name=self._properties.connection_name or self._properties.product,
            is_encrypted=self._peer.is_encrypted,
            connected_ms=self._connected_ms,
            channel_count=len(commands),
            unacknowledged_count=sum(len(one.deliveries.unsettled) for one in commands),
            published_count=context.published_count,
            delivered_count=context.delivered_count,
            is_blocked=context.gate.is_blocked,
            queues=tuple(sorted({name for one in commands for name in one.consumers.queue_names})),
        )

    def force_close(self, reason: str) -> None:
        self.fail(AmqpError(ReplyCode.CONNECTION_FORCED, reason), NO_METHOD)

    def shut_down(self) -> None:
        """Read no more commands, confirm those that have been received, and then close with code 320."""
        self._end(_SHUTDOWN)

    @property
    def is_finished(self) -> bool:
        """Whether everything that the client sent has been applied, and its exclusive queues are deleted."""
        return self._is_finished

    def abort(self) -> None:
        """Close at once, without waiting for anything."""
        if self._header == PROTOCOL_HEADER:
            self._link.send(_SHUTDOWN.close_frame(0, NO_METHOD))
        self._is_ending = self._is_finished = True
        self._close_channels()
        self._disconnect()

    # Ending

    def fail(self, error: AmqpError, cause: bytes) -> None:
        """Close the connection with an error. `cause` identifies the method that failed."""
        if not self._link.is_muted:
            self._node.totals.errors[error.code] += 1
            self._listener.log_ending(self._peer, self._login, error.text)
            self._send_close(error, cause)
        self._end()

    def _send_close(self, error: AmqpError, cause: bytes) -> None:
        self._link.send(error.close_frame(0, cause))
        self._link.mute()
        self._set_deadline(CLOSE_OK_TIMEOUT_MS)

    def _on_method_while_ending(self, payload: bytes) -> None:
        if payload.startswith(methods.CONNECTION_CLOSE_OK):
            self._disconnect()
        elif payload.startswith(methods.CONNECTION_CLOSE):
            self._owes_close_ok = True
            if self._is_finished:
                self._send_close_ok()

    def _send_close_ok(self) -> None:
        self._link.is_muted = False
        self._link.send(methods.encode(0, Connection.CloseOk))
        self._link.mute()
        self._intake.close()
        self._set_deadline(CLOSE_OK_TIMEOUT_MS)  # some clients miss a response that comes together with the end

    def _hang_up(self, reason: str) -> None:
        self._listener.log_ending(self._peer, self._login, reason)
        self._disconnect()

    def _evicted(self) -> None:
        self._node.budget.evictions_total += 1
        self._hang_up(EVICTED)

    def _stalled(self) -> None:
        self._node.budget.evictions_total += 1
        self.fail(AmqpError(ReplyCode.RESOURCE_ERROR, STALLED), methods.PUBLISH)

    def _set_deadline(self, delay_ms: int) -> None:
        self._deadline_ms = self._node.clock.monotonic_ms() + delay_ms

    def _disconnect(self) -> None:
        """Close the socket. The connection keeps its place until its channels have finished."""
        self._is_dropped, self._deadline_ms = True, None
        self._link.close()
        self._intake.close()
        self._node.budget.unauthenticated.hold(self._evicted, 0)
        self._end()
        if self._is_finished:
            self._listener.ports.remove(self)

    def _end(self, farewell: AmqpError | None = None) -> None:
        if self._is_ending:
            return
        self._is_ending = True
        if (context := self._open) is None:
            self._finished(farewell)
            return
        context.is_ending = True
        context.gate.end()
        for channel in list(self._channels.values()):
            channel.finish()
        self._node.scope.spawn(self._finish(context, farewell), name="close")
        self._resume_soon()

    async def _finish(self, context: ConnectionContext, farewell: AmqpError | None) -> None:
        while context.tasks:
            await asyncio.wait(list(context.tasks))
        self._close_channels()
        with suppress(LogClusterError):  # the catalog keeps trying
            await self._node.requests.close(context.session)
        self._finished(farewell)

    def _close_channels(self) -> None:
        for number, channel in list(self._channels.items()):
            channel.abort()
            self._forget_channel(number)

    def _finished(self, farewell: AmqpError | None) -> None:
        self._is_finished = True
        if self._is_dropped or len(self._header) < len(PROTOCOL_HEADER):
            self._disconnect()
        elif self._owes_close_ok:
            self._send_close_ok()
        elif farewell is not None:
            self._send_close(farewell, NO_METHOD)


_SHUTDOWN: Final = AmqpError(ReplyCode.CONNECTION_FORCED, "broker forced connection closure with reason 'shutdown'")
