"""The client side of the lane: a channel that generated stubs accept in place of a grpc.aio channel.

A channel has at most one connection that accepts new calls. It connects on the first call, and reconnects on the next
call after a disconnect. Calls made in the meantime wait for the attempt and share its outcome. A call that cannot be
sent fails immediately with UNAVAILABLE, as `CallNotSentError`, unless it was made with `wait_for_ready=True`.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl as ssl_module
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Final, Self

import grpc

from logcluster.model import errors
from logcluster.model.error_reasons import (
    CONNECTION_CLOSED,
    CONNECTION_REFUSED,
    CONNECTION_TIMED_OUT,
)
from logcluster.model.ids import Endpoint
from logcluster.model.probes import probe
from logcluster.rpc.credentials import AUTHENTICATE, REFUSED_PASSWORD_PAUSE_MS, Credentials, is_refused_password, prove
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.calls import DEADLINE_EXCEEDED_DETAILS, ClientCall, Metadata, StreamStreamCall, UnaryUnaryCall
from logcluster.rpc.lane.client_connection import ClientConnection
from logcluster.rpc.lane.connection import DeadlineWatch
from logcluster.rpc.lane.network import CONNECT_TIMEOUT_MS_DEFAULT, LaneNetwork, LaneOptions, TcpNetwork
from logcluster.rpc.lane.streams import Deserializer, Serializer
from logcluster.rpc.lane.stubs import (
    StreamStreamMultiCallable,
    StreamUnaryMultiCallable,
    UnaryStreamMultiCallable,
    UnaryUnaryMultiCallable,
)
from logcluster.rpc.tls import CLOSED_AFTER_HANDSHAKE, ContextSource, handshake_failure
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import authentication_pb2 as pb
from logcluster.wire.handshakes import advice
from logcluster.wire.status import is_connection_refused, status_from_error

__all__ = ["LaneChannel", "is_connection_refused"]

StatusCode = grpc.StatusCode
DisconnectCallback = Callable[[Exception | None], None]
RETRY_CONNECT_MS: Final = 100
CONNECTION_LIMIT_PAUSE_MS: Final = 1_000
"""How long a client waits after a server reported its connection limit; thousands may be waiting."""
RENEW_AFTER: Final = 0.8
"""Of a session's lifetime."""
RENEW_MS_MIN: Final = 100
"""With less time left the server ends the session first."""


class _PendingCall:
    """A call that waits for a connection."""

    __slots__ = ("call", "message", "metadata", "path", "wait_for_ready")

    def __init__(self, call: ClientCall, path: str, message: bytes | None, metadata: bytes, wait: bool) -> None:
        self.call = call
        self.path = path
        self.message = message
        self.metadata = metadata
        self.wait_for_ready = wait


class LaneChannel:
    """A lane channel to one peer. It must not be shared between threads or event loops.

    Args:
        endpoint: the address of the peer's lane port.
        ssl: the client context, or a function that returns it for each connection; None for plain TCP.
        connect_timeout_ms: the timeout of one attempt, including TCP, TLS and the preface.
        on_disconnect: called when an established connection closes, with the reason, or None if this side closed it.
        network: TCP by default; the simulator provides its own.
        identity: the credentials that authenticate each connection before any call; None for anonymous connections.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        clock: Clock,
        ssl: ContextSource | None = None,
        connect_timeout_ms: int = CONNECT_TIMEOUT_MS_DEFAULT,
        on_disconnect: DisconnectCallback | None = None,
        options: LaneOptions | None = None,
        network: LaneNetwork | None = None,
        identity: Credentials | None = None,
    ) -> None:
        self.endpoint = endpoint
        self.options = options or LaneOptions()
        self.scope = TaskScope(f"lane-channel-{endpoint}")
        self.was_closed_by_peer = False
        """Whether the last connection ended in an orderly way, and not by a reset or a timeout."""
        self._clock = clock
        self._ssl = ssl
        self._connect_timeout_ms = connect_timeout_ms
        self._on_disconnect = on_disconnect
        self._network = network or TcpNetwork()
        self._identity = identity
        self._connection: ClientConnection | None = None
        self._connections: dict[ClientConnection, None] = {}
        self._pending: dict[int, _PendingCall] = {}
        self._pending_calls: dict[int, ClientCall] = {}
        self._pending_deadlines: DeadlineWatch[ClientCall] | None = None
        self._pending_id = 0
        self._connecting: asyncio.Task[None] | None = None
        self._refusal: frames.Buffer = b""
        """The status of a refusal at the connection limit, and the loop time of the next attempt."""
        self._refused_until = 0.0
        self._is_closed = False
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def is_connected(self) -> bool:
        """Whether a connection is established that takes new calls."""
        connection = self._connection
        return connection is not None and not connection.is_closed and not connection.is_draining

    @property
    def received_bytes(self) -> int:
        """The total that the current connection has received."""
        return 0 if self._connection is None else self._connection.received_bytes

    def reset(self, error: Exception) -> None:
        """Fail all calls, as a broken connection would. The next call connects again."""
        self._refuse_waiting(error)
        for connection in list(self._connections):
            connection.fail(error)

    async def connect(self) -> None:
        """Have a connection, now.

        Raises:
            AioRpcError: it cannot be had; `is_connection_refused` tells whether nobody listens.
        """
        call = UnaryUnaryCall(self, None, None)
        if self.is_connected:
            return
        self._wait(call, _PendingCall(call, "", None, b"", False))
        await call

    async def channel_ready(self) -> None:
        """Wait until a connection is established, trying again and again."""
        while not self.is_connected:
            try:
                await self.connect()
            except grpc.aio.AioRpcError:
                await self._clock.sleep_ms(RETRY_CONNECT_MS)

    async def close(self, grace: float | None = None) -> None:
        """End all calls with CANCELLED and close. Idempotent. `grace` is taken for likeness with grpc.aio only."""
        self._is_closed = True
        for pending in list(self._pending.values()):
            pending.call.cancel()
        for connection in list(self._connections):
            for call in list(connection.calls.values()):
                call.cancel()
            connection.close()
        if self._pending_deadlines is not None:
            self._pending_deadlines.close()
        await self.scope.close()

    def disown(self) -> None:
        """In a forked child: the connections are the parent's. Take no more calls, and leave no trace on the wire."""
        self._is_closed = True
        for connection in self._connections:
            connection.disown()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    def statistics(self) -> dict[str, int]:
        """Connections, open and waiting calls."""
        return {
            "connections": len(self._connections),
            "calls_open": sum(len(connection.calls) for connection in self._connections),
            "calls_waiting": len(self._pending),
        }

    # What the generated stubs call.

    def unary_unary(
        self,
        method: str,
        request_serializer: Serializer | None = None,
        response_deserializer: Deserializer | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryUnaryMultiCallable:
        return UnaryUnaryMultiCallable(self, method, request_serializer, response_deserializer)

    def unary_stream(
        self,
        method: str,
        request_serializer: Serializer | None = None,
        response_deserializer: Deserializer | None = None,
        _registered_method: bool | None = False,
    ) -> UnaryStreamMultiCallable:
        return UnaryStreamMultiCallable(self, method, request_serializer, response_deserializer)

    def stream_unary(
        self,
        method: str,
        request_serializer: Serializer | None = None,
        response_deserializer: Deserializer | None = None,
        _registered_method: bool | None = False,
    ) -> StreamUnaryMultiCallable:
        return StreamUnaryMultiCallable(self, method, request_serializer, response_deserializer)

    def stream_stream(
        self,
        method: str,
        request_serializer: Serializer | None = None,
        response_deserializer: Deserializer | None = None,
        _registered_method: bool | None = False,
    ) -> StreamStreamMultiCallable:
        return StreamStreamMultiCallable(self, method, request_serializer, response_deserializer)

    # What calls use.

    def loop_time(self) -> float:
        return self.loop().time()

    def loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
        return self._loop

    def start(
        self,
        call: ClientCall,
        path: str,
        message: bytes | None,
        *,
        timeout: float | None,
        metadata: Metadata | None,
        wait_for_ready: bool | None,
    ) -> None:
        """Send the opening of `call`, or let it wait for a connection."""
        loop = self._loop or self.loop()
        if timeout is not None:
            call.deadline = loop.time() + timeout
            if timeout <= 0:
                call.never_sent(StatusCode.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_DETAILS)
                return
        block = b""
        if metadata is not None:
            block = frames.encode_metadata(checked_metadata(metadata))
            if len(block) > self.options.metadata_size_bytes_max:
                call.never_sent(
                    StatusCode.RESOURCE_EXHAUSTED,
                    f"metadata of {len(block)} bytes exceeds the limit of {self.options.metadata_size_bytes_max}",
                )
                return
        connection = self._connection
        if connection is None or connection.is_closed or connection.is_draining:
            self._wait(call, _PendingCall(call, path, message, block, bool(wait_for_ready)))
        elif message is None or self._fits(call, connection, message):
            connection.open_call(call, path, message, block)

    def forget(self, call: ClientCall) -> None:
        """A waiting call has ended."""
        if self._pending_calls.pop(call.call_id, None) is not None:
            self._pending.pop(call.call_id, None)

    # Connecting.

    def _fits(self, call: ClientCall, connection: ClientConnection, message: bytes) -> bool:
        # The opening frame holds the metadata and the method name as well.
        size_max = min(connection.peer_frame_size_bytes_max, self.options.frame_size_bytes_max)
        size_max -= self.options.metadata_size_bytes_max + 1_024
        if len(message) <= size_max:
            return True
        call.never_sent(
            StatusCode.RESOURCE_EXHAUSTED,
            f"message of {len(message)} bytes exceeds the limit of {size_max} (FRAME_SIZE_BYTES_MAX)",
        )
        return False

    def _wait(self, call: ClientCall, pending: _PendingCall) -> None:
        if self._is_closed:
            call.never_sent(StatusCode.UNAVAILABLE, "the channel is closed")
            return
        if self._refusal and not pending.wait_for_ready:
            if self.loop_time() < self._refused_until:
                call.on_status(self._refusal)
                return
            self._refusal = b""
        self._pending_id += 1
        call.call_id = self._pending_id
        self._pending[call.call_id] = pending
        self._pending_calls[call.call_id] = call
        if call.deadline is not None:
            if self._pending_deadlines is None:
                self._pending_deadlines = DeadlineWatch(self.loop(), self._pending_calls)
            self._pending_deadlines.watch(call.deadline)
        if self._connecting is None:
            self._connecting = self.scope.spawn(self._connect(), name="connect")

    async def _connect(self) -> None:
        try:
            while self._pending:
                if await self._connect_once():
                    return
                if self._pending:
                    await self._clock.sleep_ms(RETRY_CONNECT_MS)
        finally:
            self._connecting = None

    async def _connect_once(self) -> bool:
        """Try once; on failure end the calls that do not want to wait, and return False."""
        connection: ClientConnection | None = None
        try:
            async with asyncio.timeout(self._connect_timeout_ms / 1000):
                ssl = self._ssl() if callable(self._ssl) else self._ssl
                connection = await self._network.connect(self._new_connection, self.endpoint, ssl_context=ssl)
                await connection.ready
                if self._identity is not None:
                    await self._prove(connection, self._identity)
                    if connection.is_closed:
                        raise ConnectionResetError("the peer closed the connection during authentication")
        except (grpc.aio.AioRpcError, errors.LogClusterError) as error:
            if connection is not None:
                connection.close()
            self._refuse_unproven(error)
            return False
        except frames.VersionMismatch as error:
            self._refuse_waiting(error)
            return False
        except frames.FrameError as error:
            self._refuse_waiting(error)
            return False
        except TimeoutError:
            if connection is not None:
                connection.abort()
            probe("lane.connection.not_in_time")
            self._refuse_waiting(TimeoutError(f"the connection attempt timed out after {self._connect_timeout_ms} ms"))
            return False
        except OSError as error:
            probe("lane.connection.refused")
            self._refuse_waiting(error, is_after_handshake=connection is not None and self._ssl is not None)
            return False
        except asyncio.CancelledError:
            if connection is not None:
                connection.abort()
            raise
        self._take(connection)
        return True

    def _take(self, connection: ClientConnection) -> None:
        """Send calls on it from now on, those that wait first."""
        if self._connection is not connection:
            self._connection = connection
            self._connections[connection] = None
        self._send_waiting(connection)

    async def _prove(self, connection: ClientConnection, identity: Credentials) -> None:
        """Prove who this side is.

        Raises:
            AioRpcError, LogClusterError: the server does not believe it, or does not prove what it has to itself.
        """

        def open_call() -> StreamStreamCall:
            call = StreamStreamCall(self, pb.AuthenticateRequest.SerializeToString, pb.AuthenticateResponse.FromString)
            connection.open_call(call, AUTHENTICATE, None, b"")
            return call

        if identity.is_optional:
            # The server looks at what follows when it has judged the proof; nobody has to wait for the outcome.
            answered = partial(self._take, connection) if identity.is_decided_by_first else lambda: None
            with contextlib.suppress(grpc.aio.AioRpcError, errors.AuthenticationFailed):
                await prove(open_call, identity, answered=answered)
            return
        response = await prove(open_call, identity)
        if response.session_lifetime_ms:
            self.scope.spawn(self._renew(connection, identity, open_call, response.session_lifetime_ms), name="renew")

    async def _renew(
        self,
        connection: ClientConnection,
        identity: Credentials,
        open_call: Callable[[], StreamStreamCall],
        lifetime_ms: int,
    ) -> None:
        """Prove it again before the credential ends; when that fails, the next connection says why."""
        while lifetime_ms >= RENEW_MS_MIN:
            await self._clock.sleep_ms(int(lifetime_ms * RENEW_AFTER))
            if self._connection is not connection or not self.is_connected:
                return
            try:
                lifetime_ms = (await prove(open_call, identity)).session_lifetime_ms
            except grpc.aio.AioRpcError, errors.LogClusterError:
                lifetime_ms = int(lifetime_ms * (1 - RENEW_AFTER))

    def _new_connection(self) -> ClientConnection:
        return ClientConnection(options=self.options, on_end=self._connection_ended)

    def _send_waiting(self, connection: ClientConnection) -> None:
        waiting = list(self._pending.values())
        self._pending.clear()
        self._pending_calls.clear()
        for pending in waiting:
            call = pending.call
            if not pending.path:
                call.finish(StatusCode.OK, "")
            elif pending.message is None or self._fits(call, connection, pending.message):
                connection.open_call(call, pending.path, pending.message, pending.metadata)

    def _refuse_waiting(self, error: Exception, *, is_after_handshake: bool = False) -> None:
        code, trailing = StatusCode.UNAVAILABLE, ()
        details = f"cannot connect to {self.endpoint}: {_describe(error)}"
        trouble = _tls_trouble(error, is_after_handshake=is_after_handshake)
        if trouble is not None:
            failure = errors.TlsHandshakeFailed(f"cannot connect to {self.endpoint}: {trouble}", hint=advice(trouble))
            if trouble == CLOSED_AFTER_HANDSHAKE:
                failure.facts["reason"] = CONNECTION_CLOSED
            code, details, trailing = status_from_error(failure)  # type: ignore[assignment]  # a longer tuple than ()
        elif isinstance(error, frames.VersionMismatch):
            code, details, trailing = status_from_error(  # type: ignore[assignment]  # a longer tuple than ()
                errors.UnsupportedVersion(details, peer_version=error.peer_version)
            )
        self._end_waiting(code, details, trailing, reason=_reason(error))

    def _end_waiting(
        self,
        code: grpc.StatusCode,
        details: str,
        trailing: frames.MetadataItems,
        *,
        reason: str | None = None,
        all_of_them: bool = False,
    ) -> None:
        for call_id, pending in list(self._pending.items()):
            if all_of_them or not pending.wait_for_ready:
                del self._pending[call_id]
                del self._pending_calls[call_id]
                pending.call.never_sent(code, details, reason=reason, trailing=trailing)

    def _refuse_unproven(self, error: grpc.aio.AioRpcError | errors.LogClusterError) -> None:
        """End all calls that wait: it would be no better the next time. New ones are told the same for a moment."""
        trailing: frames.MetadataItems
        if isinstance(error, errors.LogClusterError):
            code, details, trailing = status_from_error(error)
        else:
            code, details, trailing = error.code(), error.details() or "", tuple(error.trailing_metadata() or ())
        is_rotating = is_refused_password(error)
        if code is StatusCode.UNAUTHENTICATED or is_rotating:
            pause_ms = REFUSED_PASSWORD_PAUSE_MS if is_rotating else CONNECTION_LIMIT_PAUSE_MS
            self._refusal = frames.encode_status(code.value[0], details, frames.encode_metadata(trailing))
            self._refused_until = self.loop_time() + pause_ms / 1000
        is_final = is_rotating or code in (StatusCode.UNAUTHENTICATED, StatusCode.INVALID_ARGUMENT)
        reason = CONNECTION_CLOSED if code is StatusCode.UNAVAILABLE and not trailing else None
        self._end_waiting(code, details, trailing, reason=reason, all_of_them=is_final)

    def _connection_ended(self, connection: ClientConnection, error: Exception | None) -> None:
        if self._connection is connection:
            self._connection = None
        if connection.refusal is not None and not self.options.is_node:
            self._refusal = connection.refusal
            self._refused_until = self.loop_time() + CONNECTION_LIMIT_PAUSE_MS / 1000
        if connection in self._connections:
            del self._connections[connection]
            self.was_closed_by_peer = error is None
            if self._on_disconnect is not None:
                self._on_disconnect(error)


def checked_metadata(metadata: Metadata) -> list[tuple[str, str | bytes]]:
    """Return the entries as a list.

    Raises:
        ValueError: a key is not lower case, or a value is of the wrong type for its key.
    """
    items: list[tuple[str, str | bytes]] = []
    for key, value in metadata:
        if not key or key != key.lower() or not key.isascii():
            raise ValueError(f"metadata key {key!r} must be lowercase ASCII")
        if isinstance(value, bytes) and not key.endswith("-bin"):
            value = value.decode("ascii")
        elif isinstance(value, str) and key.endswith("-bin"):
            raise ValueError(f"metadata {key!r} must be bytes")
        items.append((key, value))
    return items


def _tls_trouble(error: Exception, *, is_after_handshake: bool) -> str | None:
    """What TLS has to do with a failed attempt, if anything."""
    if isinstance(error, ssl_module.SSLError):
        return handshake_failure(error)
    if isinstance(error, frames.TlsMismatch):
        return str(error)
    if is_after_handshake and isinstance(error, ConnectionError):
        # TLS 1.3 lets a client send before the server has looked at its certificate.
        return CLOSED_AFTER_HANDSHAKE
    return None


def _reason(error: Exception) -> str | None:
    if isinstance(error, ConnectionRefusedError):
        return CONNECTION_REFUSED
    if isinstance(error, ConnectionError | frames.FrameError):
        return CONNECTION_CLOSED
    return CONNECTION_TIMED_OUT if isinstance(error, TimeoutError) else None


def _describe(error: Exception) -> str:
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    return str(error) or type(error).__name__
