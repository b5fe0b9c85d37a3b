"""The server side of the SASL mechanisms."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from logcluster.broker.authentication.identity import Challenge, Identity
from logcluster.core.rights import scram
from logcluster.model import errors
from logcluster.model.rights import ScramVerifier

MESSAGE_SIZE_BYTES_MAX: Final = 2_048
"""Of SCRAM, which normalises a name character by character. PLAIN has room for a password besides."""


class Verifiers(NamedTuple):
    """The stored credentials that a client's proof is compared with."""

    identity: Identity
    """Who it is, if the proof is right."""
    candidates: tuple[ScramVerifier, ...]
    """One of them is to fit; all with the same salt and iterations."""
    old_epoch: int | None = None
    """If set, the second candidate is the user's old password, which has this epoch."""

    def identity_of(self, proven: ScramVerifier | None) -> Identity:
        """Who it is, given the candidate that has matched."""
        if self.old_epoch is None or proven is self.candidates[0]:
            return self.identity
        return self.identity._replace(credentials_epoch=self.old_epoch)


Failed = Callable[[Identity | None], errors.AuthenticationFailed]
"""Told whose proof was wrong, None if that is not known; returns what the client is told."""


class ScramExchange:
    """SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802). `came_in` raises if the proven password has ended."""

    def __init__(
        self,
        *,
        nonce: str,
        verifiers: Callable[[str], Verifiers],
        came_in: Callable[[Identity], None],
        failed: Failed,
    ) -> None:
        self._nonce = nonce
        self._verifiers = verifiers
        self._came_in = came_in
        self._failed = failed
        self._server: scram.Server | None = None
        self._found: Verifiers | None = None

    async def answer(self, message: bytes) -> Challenge:
        """See `Exchange`."""
        if len(message) > MESSAGE_SIZE_BYTES_MAX:
            raise self._failed(None)
        return self._challenge(message) if self._server is None else self._verify(self._server, message)

    def _challenge(self, message: bytes) -> Challenge:
        try:
            server = scram.Server(message, nonce=self._nonce)
        except ValueError:
            raise self._failed(None) from None
        self._found = self._verifiers(server.user)
        self._server = server
        return Challenge(server.first(self._found.candidates[0]), None)

    def _verify(self, server: scram.Server, message: bytes) -> Challenge:
        found, self._found = self._found, None
        if found is None:
            raise errors.IllegalSaslState("the authentication exchange is already complete")
        try:
            final = server.final(message, found.candidates)
        except ValueError:
            raise self._failed(found.identity) from None
        identity = found.identity_of(server.proven)
        self._came_in(identity)
        return Challenge(final, identity)


class PlainExchange:
    """PLAIN (RFC 4616)."""

    def __init__(self, verify: Callable[[str, str], Awaitable[Identity]]) -> None:
        self._verify = verify

    async def answer(self, message: bytes) -> Challenge:
        """See `Exchange`."""
        if len(message) > MESSAGE_SIZE_BYTES_MAX + scram.PASSWORD_SIZE_BYTES_MAX:
            raise errors.AuthenticationFailed("the authentication message is too long")
        try:
            acting_as, name, password = message.decode().split("\0")
        except ValueError:
            raise errors.AuthenticationFailed("malformed PLAIN message") from None
        if acting_as not in ("", name):
            raise errors.AuthenticationFailed("the authorization ID must be empty or equal to the user name")
        return Challenge(b"", await self._verify(name, password))


class BearerExchange:
    """OAUTHBEARER (RFC 7628)."""

    def __init__(self, verify: Callable[[str], Awaitable[Identity]]) -> None:
        self._verify = verify

    async def answer(self, message: bytes) -> Challenge:
        """See `Exchange`."""
        for part in message.split(b"\x01"):
            key, _, value = part.partition(b"=")
            scheme, _, token = value.partition(b" ")
            if key == b"auth" and scheme.lower() == b"bearer":
                return Challenge(b"", await self._verify(token.strip().decode("ascii", "replace")))
        raise errors.AuthenticationFailed("malformed OAUTHBEARER message: it contains no token")
