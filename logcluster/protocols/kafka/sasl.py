"""SaslHandshake and SaslAuthenticate: authenticates a connection, and re-authenticates it before it expires.

As in Kafka, a failure is reported after a short delay, and then the connection is closed. An expired session
accepts only a new authentication (KIP-368).
"""

from __future__ import annotations

from typing import Any, Final, Protocol

from logcluster.broker.authentication.identity import FAILURE_DELAY_MS, Challenge, Identity
from logcluster.model.errors import (
    AuthenticationFailed,
    IllegalSaslState,
    LogClusterError,
    UnsupportedSaslMechanism,
)
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import error_fields
from logcluster.protocols.kafka.requests import Answer, HangUp, Presence, Refusal, Request, Served
from logcluster.protocols.kafka.session import Authentication, Session
from logcluster.runtime.clock import Clock

SASL_HANDSHAKE: Final = MessageApi("SaslHandshake", (0, 1))
SASL_AUTHENTICATE: Final = MessageApi("SaslAuthenticate", (0, 2))
WITH_REQUESTS: Final = 1
"""From this version of the handshake on, messages of the mechanism travel in SaslAuthenticate."""


class Authenticating(Presence, Protocol):
    """A connection that can be authenticated."""

    session: Session

    def authenticated(self, identity: Identity) -> None:
        """From now on its requests are those of this one."""
        ...


class SaslRequests:
    """Handles the SASL requests of Kafka clients."""

    def __init__(self, authentication: Authentication, *, clock: Clock) -> None:
        self._authentication = authentication
        self._clock = clock

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return Served(SASL_HANDSHAKE.api, self.handshake), Served(SASL_AUTHENTICATE.api, self.authenticate)

    async def handshake(self, request: Request) -> Answer:
        """Begin with a mechanism."""
        message = await SASL_HANDSHAKE.read(request)
        session = _connection(request).session
        mechanisms = self._authentication.mechanisms(session.peer)
        try:
            if session.exchange is not None:
                raise IllegalSaslState("SASL authentication is already in progress")
            if message.mechanism not in mechanisms:
                raise UnsupportedSaslMechanism(
                    f"unsupported SASL mechanism {message.mechanism!r}; enabled mechanisms are {', '.join(mechanisms)}"
                )
            session.exchange = self._authentication.begin(message.mechanism, session.peer)
        except LogClusterError as error:
            return await _refuse(SASL_HANDSHAKE, request, error, mechanisms=list(mechanisms))
        if request.version < WITH_REQUESTS:
            session.bare_tokens = Served(SASL_AUTHENTICATE.api, self.bare_token)
        answer = SASL_HANDSHAKE.response(error_code=0, mechanisms=list(mechanisms))
        return (await SASL_HANDSHAKE.write(answer, request.version, request.turns),)

    async def authenticate(self, request: Request) -> Answer:
        """Take the mechanism's next message."""
        message = await SASL_AUTHENTICATE.read(request)
        try:
            challenge = await self._step(_connection(request), bytes(message.auth_bytes))
        except LogClusterError as error:
            if error.retriable:
                return HangUp(f"SaslAuthenticate: {error.message}")  # clients take every number as final
            return await _refuse(SASL_AUTHENTICATE, request, error, auth_bytes=b"")
        identity, lifetime_ms = challenge.identity, 0
        if identity is not None and identity.expires_ms is not None:
            lifetime_ms = max(1, identity.expires_ms - self._clock.now_ms())
        answer = SASL_AUTHENTICATE.response(
            **error_fields(None), auth_bytes=challenge.message, session_lifetime_ms=lifetime_ms
        )
        return (await SASL_AUTHENTICATE.write(answer, request.version, request.turns),)

    async def bare_token(self, request: Request) -> Answer:
        """Take the next message after SaslHandshake 0. There is no field for an error: the connection closes."""
        try:
            return ((await self._step(_connection(request), bytes(request.frame))).message,)
        except LogClusterError as error:
            return HangUp(f"SASL: {error.message}")

    async def _step(self, connection: Authenticating, message: bytes) -> Challenge:
        session = connection.session
        if session.exchange is None:
            raise IllegalSaslState("SaslHandshake must precede SaslAuthenticate")
        try:
            challenge = await session.exchange.answer(message)
            if challenge.identity is not None:
                _check_same(session.identity, challenge.identity)
        except AuthenticationFailed:
            await self._clock.sleep_ms(FAILURE_DELAY_MS)
            raise
        if challenge.identity is not None:
            session.exchange = session.bare_tokens = None
            connection.authenticated(challenge.identity)
        return challenge


def _connection(request: Request) -> Authenticating:
    connection: Any = request.presence
    assert connection is not None, "SASL requests must have a connection"
    return connection  # type: ignore[no-any-return]


def _check_same(before: Identity | None, now: Identity) -> None:
    """What a client has open belongs to who it was.

    Raises:
        AuthenticationFailed: it is somebody else now.
    """
    if before is not None and before.principal != now.principal:
        raise AuthenticationFailed(
            f"cannot change principals during re-authentication: the connection is authenticated as {before.principal}"
        )


async def _refuse(api: MessageApi, request: Request, error: LogClusterError, **fields: Any) -> Refusal:
    told = {name: value for name, value in error_fields(error).items() if name in api.response.fields}
    parts = (await api.write(api.response(**told, **fields), request.version, request.turns),)
    return Refusal(parts, error, ends_connection=True)
