"""Authenticates clients on the lane and over gRPC.

On the lane, authentication applies to the whole connection. The servicer tracks authenticated connections and
closes those whose credentials are no longer valid; their clients reconnect and authenticate with their current
credentials. Over gRPC, each call carries a token in its metadata.
"""

from __future__ import annotations

import asyncio
import binascii
import weakref
from base64 import b64decode
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Final, NamedTuple, cast

import grpc

from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.broker.authentication.identity import Identity, Peer
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model import errors
from logcluster.model.caller import Caller
from logcluster.model.principals import UserIndex
from logcluster.rpc.callers import caller_of
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.lane.server_connection import DISMISSAL_GRACE_MS, ServerConnection
from logcluster.wire.gen.logcluster.v1 import authentication_pb2 as pb, authentication_pb2_grpc

TIMEOUT_MS: Final = 10_000
"""For all messages of one authentication."""
AUTHENTICATE_AGAIN: Final = "authenticate again"


class _Proven(NamedTuple):
    """The identity with which a connection has authenticated."""

    identity: Identity
    caller: Caller


class AuthenticationServicer(authentication_pb2_grpc.AuthenticationServiceServicer):
    """Serves `AuthenticationService`, and closes connections whose credentials are no longer valid.

    Args:
        rights: returns the current users and ACLs, or None until this node has loaded them.
        now_ms: the wall clock.
    """

    def __init__(
        self,
        authenticator: Authenticator,
        *,
        rights: Callable[[], RightsImage | None],
        now_ms: Callable[[], int],
        is_required: bool = False,
        allows_external_anonymous: bool = False,
    ) -> None:
        self._authenticator = authenticator
        self._rights = rights
        self._users = UserIndex()
        self._is_required = is_required
        self._allows_external_anonymous = allows_external_anonymous
        self._now_ms = now_ms
        self._proven: weakref.WeakKeyDictionary[ServerConnection, _Proven] = weakref.WeakKeyDictionary()
        authenticator.on_change(self.look_at_connections)

    async def Authenticate(  # noqa: N802
        self, requests: AsyncIterator[pb.AuthenticateRequest], context: Any
    ) -> AsyncIterator[pb.AuthenticateResponse]:
        peer, exchange, is_answered = _peer(context), None, True
        is_verifying = False
        deadline = asyncio.get_running_loop().time() + TIMEOUT_MS / 1000
        try:
            while True:
                async with asyncio.timeout_at(deadline):
                    request = await anext(requests)
                    is_answered = is_verifying = True
                    exchange = exchange or self._authenticator.begin(request.mechanism, peer)
                    challenge = await exchange.answer(request.message)
                if challenge.identity is not None:
                    yield self._proved(context, challenge.identity, challenge.message, peer)
                    return
                is_answered = is_verifying = False
                yield pb.AuthenticateResponse(message=challenge.message)
        except StopAsyncIteration:
            raise errors.IllegalSaslState("the client aborted the authentication") from None
        except TimeoutError:
            if is_verifying:  # the broker is slow, which must not look like a wrong password
                raise errors.BrokerNotAvailable(f"the credentials were not verified within {TIMEOUT_MS} ms") from None
            raise errors.AuthenticationFailed(f"authentication did not complete within {TIMEOUT_MS} ms") from None
        finally:
            if not is_answered:
                self._authenticator.given_up(peer)

    def _proved(self, context: Any, identity: Identity, message: bytes, peer: Peer) -> pb.AuthenticateResponse:
        response = pb.AuthenticateResponse(message=message, done=True)
        connection = getattr(context, "connection", None)
        if isinstance(connection, ServerConnection):
            self._prove(connection, identity, peer)
        else:
            response.session_token, identity = self._authenticator.session_of(identity)
        if identity.expires_ms is not None:
            response.session_lifetime_ms = max(1, identity.expires_ms - self._now_ms())
        return response

    async def WhoAmI(self, _request: pb.WhoAmIRequest, context: Any) -> pb.WhoAmIResponse:  # noqa: N802
        caller, rights = caller_of(context), self._rights()
        if rights is None:
            raise errors.BrokerNotAvailable("this node has not loaded the cluster's users yet")
        user = self._users.find(rights.users, caller.principal)
        return pb.WhoAmIResponse(
            principal=caller.principal,
            roles=sorted({*caller.roles, *(user.roles if user is not None else ())}),
            is_super=caller.is_node or (user is not None and user.is_super),
            address=caller.address,
            rights_apply=not rights.is_open,
            requires_authentication=self._is_required or (caller.is_external and not self._allows_external_anonymous),
        )

    def look_at_connections(self) -> None:
        """Have those go that would not come in any more."""
        for connection in list(self._proven):
            self._look_at(connection)

    def _prove(self, connection: ServerConnection, identity: Identity, peer: Peer) -> None:
        before = self._proven.get(connection)
        if before is not None and before.identity.principal != identity.principal:
            raise errors.IllegalSaslState(
                "the connection is already authenticated as a different user",
                hint="open a new connection to change the user",
            )
        caller = self._authenticator.caller(identity, peer, connection.caller.client_id)
        self._proven[connection] = _Proven(identity, caller)
        if before is None or before.caller != caller:
            connection.authenticated(caller)
        if identity.expires_ms is not None:
            delay_s = max(0, identity.expires_ms - self._now_ms()) / 1000
            connection.loop.call_later(delay_s, self._expired, weakref.ref(connection))

    def _expired(self, reference: weakref.ref[ServerConnection]) -> None:
        connection = reference()
        if connection is not None:
            self._look_at(connection)

    def _look_at(self, connection: ServerConnection) -> None:
        proven = self._proven.get(connection)
        if proven is not None and not self._authenticator.is_current(proven.identity):
            del self._proven[connection]
            connection.dismiss(AUTHENTICATE_AGAIN)


def _peer(context: Any) -> Peer:
    """Where the caller comes from."""
    caller = caller_of(context)
    connection = getattr(context, "connection", None)
    if isinstance(connection, ServerConnection):
        is_encrypted = connection.is_encrypted
    else:
        is_encrypted = is_grpc_encrypted(cast("grpc.aio.ServicerContext[Any, Any]", context))
    return Peer(caller.listener, caller.address, is_encrypted, caller.is_external)


def judge_grpc_calls(callers: GrpcCallers, authenticator: Authenticator) -> None:
    """Let calls say in their metadata who makes them; those of users who are shut out end."""
    callers.authorize = partial(authorized, authenticator)

    def is_welcome(caller: Caller) -> errors.AuthenticationFailed | None:
        epoch = caller.credentials_epoch
        is_out = epoch is not None and not authenticator.accepts(caller.principal, epoch)
        return errors.AuthenticationFailed(AUTHENTICATE_AGAIN) if is_out else None

    authenticator.on_change(lambda: callers.end_calls(is_welcome, grace_ms=DISMISSAL_GRACE_MS))


def is_grpc_encrypted(context: grpc.aio.ServicerContext[Any, Any]) -> bool:
    """Whether a call came in over TLS."""
    return b"ssl" in context.auth_context().get("transport_security_type", ())


async def authorized(authenticator: Authenticator, authorization: str, caller: Caller, is_encrypted: bool) -> Caller:
    """Who calls, by the `authorization` in the metadata of a call: `Session`, `Basic` or `Bearer`.

    Args:
        caller: as the connection tells it.

    Raises:
        AuthenticationFailed: nobody who could be let in.
        Overloaded, BrokerNotAvailable: as `Authenticator.verify_password`.
        Cancellation: atomic.
    """
    peer = Peer(caller.listener, caller.address, is_encrypted, caller.is_external)
    scheme, _, value = authorization.partition(" ")
    match scheme.lower():
        case "session":
            identity = authenticator.identity_of_session(value)
        case "basic":
            identity = await authenticator.verify_password(*_name_and_password(value), peer)
        case "bearer":
            identity = await authenticator.verify_token(value.strip(), peer)
        case _:
            raise errors.AuthenticationFailed("the `authorization` scheme must be Session, Basic or Bearer")
    epoch = identity.credentials_epoch if identity.is_user else None
    return authenticator.caller(identity, peer, caller.client_id)._replace(credentials_epoch=epoch)


def _name_and_password(encoded: str) -> tuple[str, str]:
    try:
        name, separator, password = b64decode(encoded, validate=True).decode().partition(":")
    except binascii.Error, ValueError:
        separator = ""
    if not separator:
        raise errors.AuthenticationFailed("the Basic credentials in `authorization` are malformed")
    return name, password
