"""Client authentication over gRPC: a session token that is obtained before the first call, renewed, and sent with each.

A session can become invalid early, when the password changes or the broker restarts. A unary call is then retried with
a new session. A stream starts with a fresh session, and if that has ended too, its owner gets a retriable error.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from typing import Any, Final

import grpc

from logcluster.model import errors
from logcluster.rpc.credentials import AUTHENTICATE, REFUSED_PASSWORD_PAUSE_MS, Credentials, is_refused_password, prove
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import authentication_pb2 as pb
from logcluster.wire.status import status_from_error

RENEW_AFTER: Final = 0.8
"""Of a session's lifetime."""
FRESH_MS: Final = 5_000
"""As old may the session be with which a stream begins."""
TIMEOUT_S: Final = 10.0
_STATUS_LOST: Final = (grpc.StatusCode.INTERNAL, "Internal error from Core")
_PROOF_ATTEMPTS_MAX: Final = 5


class GrpcSession:
    """Maintains the session of one channel."""

    def __init__(self, identity: Credentials, *, clock: Clock) -> None:
        self._channel: Callable[[], grpc.aio.Channel | None] = lambda: None
        self._identity = identity
        self._clock = clock
        self._authorization: str | None = None
        """Empty: goes on without."""
        self._began_ms = 0
        self._renew_ms = 0
        self._refusal: errors.LogClusterError | None = None
        self._refused_until_ms = 0
        self._lock = asyncio.Lock()

    def belongs_to(self, channel: grpc.aio.Channel) -> None:
        """To be told as soon as there is the channel, which keeps this object alive.

        The other way round it must not be: a closed channel would wait for the garbage collector. If that runs in a
        forked child, gRPC waits for a thread of the parent for ever.
        """
        self._channel = weakref.ref(channel)

    def interceptors(self) -> list[grpc.aio.ClientInterceptor]:
        """For the channel; grpc knows an interceptor by one of these types only."""
        return [_UnaryUnary(self), _UnaryStream(self), _StreamUnary(self), _StreamStream(self)]

    async def authorized(self, details: Any, *, is_stream: bool = False) -> Any:
        """Details of a call, with the session in them.

        Raises:
            AioRpcError: there is none.
        """
        if details.method in (AUTHENTICATE, AUTHENTICATE.encode()):
            return details
        if not self._is_good(is_stream):
            async with self._lock:
                if not self._is_good(is_stream):
                    await self._authenticate()
        if not self._authorization:
            return details
        metadata = grpc.aio.Metadata(*(details.metadata or ()))
        metadata.add("authorization", self._authorization)
        return details._replace(metadata=metadata)

    def forget(self) -> None:
        """The broker does not take it any more."""
        self._authorization = None

    def _is_good(self, is_stream: bool) -> bool:
        now_ms = self._clock.monotonic_ms()
        if self._authorization is None or now_ms >= self._renew_ms:
            return False
        if not is_stream:
            return True
        channel = self._channel()
        assert channel is not None, "a session requires a channel"
        return now_ms < self._began_ms + FRESH_MS and channel.get_state() is grpc.ChannelConnectivity.READY

    async def _authenticate(self) -> None:
        if self._refusal is not None and self._clock.monotonic_ms() < self._refused_until_ms:
            raise _as_rpc_error(self._refusal)
        channel = self._channel()
        assert channel is not None, "a session requires a channel"
        open_call = channel.stream_stream(
            AUTHENTICATE,
            request_serializer=pb.AuthenticateRequest.SerializeToString,
            response_deserializer=pb.AuthenticateResponse.FromString,
        )
        try:
            response = await _prove(lambda: open_call(timeout=TIMEOUT_S), self._identity)
        except grpc.aio.AioRpcError as error:
            if self._identity.is_optional and error.code() is grpc.StatusCode.UNAUTHENTICATED:
                self._authorization = ""
                self._began_ms = self._clock.monotonic_ms()
                self._renew_ms = self._began_ms + FRESH_MS
                return
            raise
        except errors.LogClusterError as error:
            if is_refused_password(error):
                # A copy, because a traceback would keep the channel alive.
                self._refusal = errors.BrokerNotAvailable(error.message, hint=error.hint, **error.facts)
                self._refused_until_ms = self._clock.monotonic_ms() + REFUSED_PASSWORD_PAUSE_MS
            raise _as_rpc_error(error) from error
        self._authorization = f"Session {response.session_token}"
        self._began_ms = self._clock.monotonic_ms()
        self._renew_ms = self._began_ms + int(response.session_lifetime_ms * RENEW_AFTER)


async def _prove(open_call: Callable[[], Any], identity: Credentials) -> pb.AuthenticateResponse:
    """As `prove`, but repeated if grpc.aio replaced the call's status, as it does when a call ends during a write."""
    for _ in range(_PROOF_ATTEMPTS_MAX):
        try:
            return await prove(open_call, identity)
        except grpc.aio.AioRpcError as error:
            if (error.code(), error.details()) != _STATUS_LOST:
                raise
    raise errors.Disconnected("the broker ended the authentication call without a readable status")


def _as_rpc_error(error: errors.LogClusterError) -> grpc.aio.AioRpcError:
    code, details, trailing = status_from_error(error)
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailing), details)


class _UnaryUnary(grpc.aio.UnaryUnaryClientInterceptor):
    def __init__(self, session: GrpcSession) -> None:
        self._session = session

    async def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        call = await continuation(await self._session.authorized(client_call_details), request)
        try:
            if await call.code() is not grpc.StatusCode.UNAUTHENTICATED:
                return call
        except asyncio.CancelledError:
            call.cancel()
            raise
        # Nothing was done. The session may have ended early, because the password is another one.
        self._session.forget()
        return await continuation(await self._session.authorized(client_call_details), request)


class _UnaryStream(grpc.aio.UnaryStreamClientInterceptor):
    def __init__(self, session: GrpcSession) -> None:
        self._session = session

    async def intercept_unary_stream(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        return await continuation(await self._session.authorized(client_call_details, is_stream=True), request)


class _StreamUnary(grpc.aio.StreamUnaryClientInterceptor):
    def __init__(self, session: GrpcSession) -> None:
        self._session = session

    async def intercept_stream_unary(self, continuation: Any, client_call_details: Any, request_iterator: Any) -> Any:
        details = await self._session.authorized(client_call_details, is_stream=True)
        return await continuation(details, request_iterator)


class _StreamStream(grpc.aio.StreamStreamClientInterceptor):
    def __init__(self, session: GrpcSession) -> None:
        self._session = session

    async def intercept_stream_stream(self, continuation: Any, client_call_details: Any, request_iterator: Any) -> Any:
        details = await self._session.authorized(client_call_details, is_stream=True)
        return await continuation(details, request_iterator)
