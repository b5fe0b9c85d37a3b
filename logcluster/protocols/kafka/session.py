"""The authentication state of a Kafka connection."""

from __future__ import annotations

from typing import Final, Protocol

from logcluster.broker.authentication.identity import Exchange, Identity, Peer
from logcluster.model.caller import Caller
from logcluster.protocols.kafka.requests import Served

SASL_HANDSHAKE_KEY: Final = 17
SASL_AUTHENTICATE_KEY: Final = 36


class Authentication(Protocol):
    """Verifies the credentials of clients; see `Authenticator`."""

    def mechanisms(self, peer: Peer) -> tuple[str, ...]: ...
    def begin(self, mechanism: str, peer: Peer) -> Exchange: ...
    def is_current(self, identity: Identity) -> bool: ...
    def caller(self, identity: Identity, peer: Peer, client_id: str) -> Caller: ...


class Session:
    """The authentication state of one connection, for its whole lifetime.

    Attributes:
        identity: the identity established by SASL, or None before authentication.
        exchange: the SASL exchange in progress.
        bare_tokens: after SaslHandshake v0, the handler of the following frames, which are SASL tokens without a
            header.
    """

    __slots__ = ("bare_tokens", "exchange", "identity", "peer")

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.identity: Identity | None = None
        self.exchange: Exchange | None = None
        self.bare_tokens: Served | None = None

    def has_ended(self, now_ms: int) -> bool:
        """The client has to authenticate again before anything else."""
        identity = self.identity
        return identity is not None and identity.expires_ms is not None and identity.expires_ms <= now_ms
