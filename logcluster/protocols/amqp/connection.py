"""One connection of an AMQP client: its handshake, its channels, and the ways in which it ends.

However a connection ends, its channels first apply the commands that they have received.

Clients take a close in reply to their login for a wrong password, whatever its code. So a broker that cannot serve a
client for the moment continues the handshake without granting anything, and closes with 320 after `connection.open`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from logcluster.core.amqp.frames import HEARTBEAT, METHOD, PROTOCOL_HEADER
from logcluster.core.amqp.tables import MalformedData
from logcluster.model.errors import (
    AuthenticationFailed,
    LogClusterError,
    OverloadedError,
    RequestError,
)
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, ConnectionDescription
from logcluster.protocols.amqp import handshake, methods
from logcluster.protocols.amqp.channel import Channel
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode
from logcluster.protocols.amqp.gate import PublishGate
from logcluster.protocols.amqp.intake import Intake
from logcluster.protocols.amqp.link import Link
from logcluster.protocols.amqp.listener import AmqpListener
from logcluster.protocols.amqp.login import credentials, mechanisms
from logcluster.protocols.amqp.memory import ContentMemory
from logcluster.protocols.amqp.methods import NO_METHOD, Connection, Method
from logcluster.protocols.connections.connection import Cause, ClientConnection
from logcluster.rpc.request_budget import CROWDED_READ_BYTES

CLOSE_OK_TIMEOUT_MS: Final = 3_000


class AmqpConnection(ClientConnection):
    """It keeps its slot until its channels have finished and its exclusive queues are deleted."""

    listener: AmqpListener
    socket: Link

    def __init__(self, listener: AmqpListener, *, is_external: bool) -> None:
        super().__init__(listener, is_external=is_external)
        self._header = b""
        self._expected: type[Method] | None = Connection.StartOk
        """The next method of the handshake."""
        self._tuning = listener.offer
        self._properties = handshake.ClientProperties()
        self._open: ConnectionContext | None = None
        self._channels: dict[int, Channel] = {}
        self._method: asyncio.Task[None] | None = None
        """A method of the connection itself that is in progress. Frames wait for it."""
        self._refusal: str | None = None
        """The reason with which the handshake will end."""
        self._is_ending = self._is_finished = self._is_dropped = self._owes_close_ok = False
        self._had_virtual_host = False
        self._connected_ms = self.listener.clock.now_ms()

    # The transport

    def make_socket(self, transport: asyncio.Transport) -> Link:
        link = Link(transport, self.listener.rules.write_buffer_bytes)
        self._intake = Intake(self, link, self.listener, self._worked)
        return link

    def begin(self, wait_ms: int) -> None:
        name = self.socket.transport.get_extra_info("peername")
        self._port = int(name[1]) if isinstance(name, tuple) else 0
        if wait_ms:
            self._intake.pause(wait_ms)

    def get_buffer(self, sizehint: int) -> memoryview:
        space = self.listener.space
        if self._open is None:
            return space[: handshake.HANDSHAKE_FRAME_BYTES_MAX]
        if self.user in self.listener.budget.crowded_users:
            return space[: self._open.memory.awaited_bytes + CROWDED_READ_BYTES]
        return space

    def buffer_updated(self, nbytes: int) -> None:
        self.socket.has_received = True
        data = bytes(self.listener.space[:nbytes])
        if missing := len(PROTOCOL_HEADER) - len(self._header):
            self._on_header(data[:missing])
            data = data[missing:]
        self._intake.feed(data)
        if self.login is None:
            self.account()

    def input_bytes(self) -> int:
        buffered_bytes = self._intake.reader.buffered_bytes
        return buffered_bytes if self._open is None else self._open.memory.unreserved_bytes(buffered_bytes)

    def _on_header(self, data: bytes) -> None:
        self._header += data
        if not PROTOCOL_HEADER.startswith(self._header):
            self.socket.send(PROTOCOL_HEADER)
            self._hang_up(f"the client does not speak AMQP 0-9-1; it began with {self._header!r}")
        elif self._header == PROTOCOL_HEADER:
            self.socket.send(handshake.start_frame(self.listener.cluster_id, mechanisms(self.certificate)))

    def pause_writing(self) -> None:
        super().pause_writing()
        self.socket.before_flush(self._refill)

    def on_writable(self) -> None:
        self.socket.before_flush(self._refill)
        asyncio.get_running_loop().call_soon(self._intake.resume)

    def _refill(self) -> None:
        # Each channel is first in turn, or one busy consumer would fill the socket every time.
        if self._channels:
            first = next(iter(self._channels))
            self._channels[first] = self._channels.pop(first)
        for channel in list(self._channels.values()):
            channel.commands.consumers.refill()

    def on_lost(self) -> None:
        self._is_dropped = True
        self.socket.mute()
        if self._open is None or self._is_ending:
            self._disconnect()
            return
        self._open.is_ending = True
        self._open.gate.end()
        self._intake.feed(b"")

    def _worked(self, seconds: float) -> int:
        return 0 if self.login is None else self.listener.quotas.requested(self.login.caller, seconds)

    # Frames

    def takes_frames(self) -> bool:
        context = self._open
        if context is None or self._is_ending:
            return self._method is None
        is_short = context.backlog_bytes >= context.backlog_bytes_max or (
            context.memory.is_waiting and not self._is_dropped
        )
        return not (is_short or self._method is not None or self.socket.is_clogged)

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
            self.fail(self.listener.reportable(error), payload[:4] if kind == METHOD else NO_METHOD)

    def on_malformed(self, error: MalformedData) -> None:
        self.fail(self.listener.reportable(error), NO_METHOD)

    def on_drained(self) -> None:
        if self._is_dropped:
            self._disconnect()
        elif (context := self._open) is not None and not self._is_ending:
            context.memory.cover(self._intake.reader.buffered_bytes, context.frame_bytes_max)

    def _on_stray_frame(self, kind: int, number: int, payload: bytes) -> None:
        """Handle a frame for which there is no open channel."""
        if self._refusal is not None:
            raise AmqpError(ReplyCode.CONNECTION_FORCED, self._refusal)
        if kind == HEARTBEAT or not number:
            raise AmqpError(ReplyCode.UNEXPECTED_FRAME, f"unexpected frame of type {kind} on channel {number}")
        if self._open is None:
            raise AmqpError(ReplyCode.CHANNEL_ERROR, "a channel was used before the connection was open")
        if kind == METHOD and payload.startswith(methods.CHANNEL_CLOSE_OK):  # the closes of both sides crossed
            return
        if kind == METHOD and payload.startswith(methods.CHANNEL_CLOSE):
            self.socket.send(methods.encode(number, methods.Channel.CloseOk))
            return
        if kind != METHOD or not payload.startswith(methods.CHANNEL_OPEN):
            raise AmqpError(ReplyCode.CHANNEL_ERROR, "expected 'channel.open'")
        if number in self._channels:
            raise AmqpError(ReplyCode.CHANNEL_ERROR, "second 'channel.open' seen")
        if number > (limit := self._tuning.channels_max):
            self._open.report("amqp.channels_max")
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"channel {number} exceeds the negotiated channel_max ({limit})")
        self._channels[number] = Channel(self._open, number, self._forget_channel)
        self.listener.totals.channels += 1
        self.socket.send(methods.encode(number, methods.Channel.OpenOk))

    def _forget_channel(self, number: int) -> None:
        if (channel := self._channels.pop(number, None)) is not None:
            channel.commands.deliveries.release()
            self.listener.totals.channels -= 1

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
            self.socket.watch(self._tuning.heartbeat_s, self._hang_up)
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
                if isinstance(error, LogClusterError) and (error.retriable or isinstance(error, OverloadedError)):
                    self.force_close(error.message)
                else:
                    self.fail(self.listener.reportable(error), kind.index.to_bytes(4))
            self._method = None
            self._intake.resume()

        if self._refusal is None:
            self._method = self.listener.scope.spawn(run(), name="connection")
        else:
            self._decline(self._refusal)

    def _cancel_method(self) -> None:
        if self._method is not None and self._method is not asyncio.current_task():
            self._method.cancel()
            self._method = None
            self._resume_soon()

    def _decline(self, reason: str) -> None:
        """Reply to the current method of a handshake that will be refused."""
        if self._expected is Connection.StartOk:
            self._tune()
        elif self._expected is Connection.Open and self._properties.ignores_close_code:
            self._expected = None
            self.socket.send(methods.encode(0, Connection.OpenOk))
        else:
            self.fail(AmqpError(ReplyCode.CONNECTION_FORCED, reason), NO_METHOD)

    async def _log_in(self, mechanism: str, response: bytes) -> None:
        try:
            await self.log_in(credentials(mechanism, response, self.certificate), self._properties.connection_name)
        except RequestError as error:
            message = f"Login was refused using authentication mechanism {mechanism}: {error.message}"
            raise AmqpError(ReplyCode.ACCESS_REFUSED, message) from error
        self._tune()

    def _tune(self) -> None:
        self._expected = Connection.TuneOk
        self.socket.send(handshake.tune_frame(self._tuning))

    async def _open_virtual_host(self, name: str) -> None:
        assert self.login is not None, "the client has logged in"
        node, link, caller = self.listener, self.socket, self.login.caller
        self.deadline_ms = None  # the catalog has its own
        session = await node.requests.open(caller, name, self)
        if self._is_ending or self._refusal is not None:  # the cancellation came too late
            await node.requests.close(session)
            return
        self._open = ConnectionContext(
            listener=node,
            link=link,
            session=session,
            gate=PublishGate(node.clock, link.send if self._properties.takes_blocks else None, node.is_disk_full),
            memory=ContentMemory(node.budget, caller, on_granted=self._resume_soon, on_stalled=self.on_stalled),
            frame_bytes_max=self._tuning.frame_bytes_max,
            user_name=self.login.user_name,
            takes_cancels=self._properties.takes_cancels,
            may_be_celery=self._properties.may_be_celery,
            fail=self.fail,
            on_progress=self._on_progress,
            may_deliver=self.may_deliver,
        )
        self._open.gate.throttle(session.published(0))  # reconnecting does not escape the quota
        self._intake.reader.frame_bytes_max = self._tuning.frame_bytes_max
        self._expected, self._had_virtual_host = None, session.has_virtual_host
        link.send(methods.encode(0, Connection.OpenOk))

    async def _update_secret(self, secret: bytes) -> None:
        logins = self.listener.services.logins
        assert logins is not None, "this port takes passwords"
        assert self.login is not None, "the client has logged in"
        assert self._open is not None, "the connection is open"
        try:
            self.login = await logins.renew(self.login, secret, self.peer)
        except AuthenticationFailed as error:
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"the new secret was refused: {error.message}") from error
        self._open.session.caller = self.login.caller
        self.socket.send(methods.encode(0, Connection.UpdateSecretOk))

    def _resume_soon(self) -> None:
        asyncio.get_running_loop().call_soon(self._intake.resume)

    def _on_progress(self) -> None:
        assert self._open is not None, "only an open connection has channels"
        # In a cluster without users, the first declaration creates the virtual host.
        self._had_virtual_host = self._had_virtual_host or self._open.session.has_virtual_host
        if self._open.backlog_bytes < self._open.backlog_bytes_max // 2:
            self._intake.resume()

    # What the listener and operators use

    def on_deadline(self) -> None:
        reason = f"the handshake did not complete within {self.listener.rules.handshake_timeout_ms // 1000} s"
        if self._is_ending:
            self._disconnect()
        elif self._refusal is not None:
            self.fail(AmqpError(ReplyCode.CONNECTION_FORCED, self._refusal), NO_METHOD)
        else:
            self.force_close(reason)

    def on_check(self) -> None:
        if (context := self._open) is not None and not self._is_ending:
            context.gate.check()
            channels = list(self._channels.values())
            stuck = [channel for channel in channels if not channel.check_progress()]
            if self.socket.is_reading and not stuck:
                context.served_ms += self.listener.rules.check_interval_ms
                for channel in channels:
                    channel.check_deliveries()
            if context.held_bytes and self.socket.is_full:
                for channel in channels:
                    channel.commands.consumers.check()
            context.memory.set_reading(self.socket.is_reading)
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
            address=self.peer.address,
            port=self._port,
            name=self._properties.connection_name or self._properties.product,
            is_encrypted=self.peer.is_encrypted,
            connected_ms=self._connected_ms,
            channel_count=len(commands),
            unacknowledged_count=sum(len(one.deliveries.unsettled) for one in commands),
            published_count=context.published_count,
            delivered_count=context.delivered_count,
            is_blocked=context.gate.is_blocked,
            queues=tuple(sorted({name for one in commands for name in one.consumers.queue_names})),
        )

    def refuse(self, cause: Cause, message: str) -> None:
        if cause is Cause.STALLED:
            self.fail(AmqpError(ReplyCode.RESOURCE_ERROR, message), methods.PUBLISH)
        elif cause in {Cause.EVICTED, Cause.NOT_READING}:
            self._hang_up(message)
        elif not self._is_ending:
            self.force_close(message)

    def force_close(self, reason: str) -> None:
        """Close in a way that makes the client connect again."""
        if self._open is not None:
            self.fail(AmqpError(ReplyCode.CONNECTION_FORCED, reason), NO_METHOD)
        elif self._header != PROTOCOL_HEADER:
            self._hang_up(reason)
        elif self._refusal is None and not self._is_ending:
            self._refusal, self.deadline_ms = reason, CLOSE_OK_TIMEOUT_MS
            if self._method is not None:
                self._cancel_method()
                self._decline(reason)

    def shut_down(self) -> None:
        """Read no more commands, confirm those that have been received, and then close with code 320."""
        if self._open is None and self._header == PROTOCOL_HEADER:
            self.force_close(_SHUTDOWN.message)
        else:
            self._end(_SHUTDOWN)

    def is_busy(self) -> bool:
        return not self._is_finished

    def on_abort(self) -> None:
        if self._header == PROTOCOL_HEADER:
            self.socket.send(_SHUTDOWN.close_frame(0, NO_METHOD))
        self._is_ending = self._is_finished = True
        if self._open is not None:
            self._open.memory.uncover()
        self._close_channels()
        self._disconnect()

    # Ending

    def fail(self, error: AmqpError, cause: bytes) -> None:
        """Close the connection with an error. `cause` identifies the method that failed."""
        if not self.socket.is_muted:
            self.listener.totals.errors[error.code] += 1
            self.listener.log_ending(self.peer, self.login, error.text)
            self._send_close(error, cause)
        self._end()

    def _send_close(self, error: AmqpError, cause: bytes) -> None:
        self.socket.send(error.close_frame(0, cause))
        self.socket.mute()
        self.deadline_ms = CLOSE_OK_TIMEOUT_MS

    def _on_method_while_ending(self, payload: bytes) -> None:
        if payload.startswith(methods.CONNECTION_CLOSE_OK):
            self._disconnect()
        elif payload.startswith(methods.CONNECTION_CLOSE):
            self._owes_close_ok = True
            if self._is_finished:
                self._send_close_ok()

    def _send_close_ok(self) -> None:
        self.socket.is_muted = False
        self.socket.send(methods.encode(0, Connection.CloseOk))
        self.socket.mute()
        self._intake.close()
        self.deadline_ms = CLOSE_OK_TIMEOUT_MS  # some clients miss a response that comes together with the end

    def _hang_up(self, reason: str) -> None:
        self.listener.log_ending(self.peer, self.login, reason)
        self._disconnect()

    def _disconnect(self) -> None:
        self._is_dropped = True
        self._intake.close()
        self.close()
        self._end()
        if self._is_finished and self.is_lost:
            self.release()

    def _end(self, farewell: AmqpError | None = None) -> None:
        if self._is_ending:
            return
        self._is_ending = True
        if (context := self._open) is None:
            self._cancel_method()
            self._finished(farewell)
            return
        context.is_ending = True
        context.gate.end()
        context.memory.uncover()
        for channel in list(self._channels.values()):
            channel.finish()
        self.listener.scope.spawn(self._finish(context, farewell), name="close")
        self._resume_soon()

    async def _finish(self, context: ConnectionContext, farewell: AmqpError | None) -> None:
        while context.tasks:
            await asyncio.wait(list(context.tasks))
        self._close_channels()
        with suppress(LogClusterError):  # the catalog keeps trying
            await self.listener.requests.close(context.session)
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
