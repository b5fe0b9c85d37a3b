"""What the listener and its APIs expect of one another."""

from __future__ import annotations

from typing import Literal, NamedTuple, Protocol

from logcluster.model.caller import Caller
from logcluster.protocols.sqs.core.http import Request, Response


class Origin(NamedTuple):
    """The connection of a request. `caller` is its identity before a signature is checked."""

    caller: Caller
    is_encrypted: bool


class Signatures(Protocol):
    """Identifies the sender of a request."""

    def identify(self, request: Request, connected: Caller, scheme: Literal["sqs", "mns"]) -> Caller:
        """Return the owner of the access key. A cluster without users accepts any signature, and none.

        Raises:
            SignatureRefused: the signature is missing or invalid.
        """


class Api(Protocol):
    """One protocol of the port."""

    async def handle(self, request: Request, origin: Origin, request_id: str) -> Response:
        """Serve a request. Every expected failure becomes the protocol's error response."""

    def refuse(self, request: Request, request_id: str, status: int, message: str) -> Response:
        """Return the error for a request that the listener does not accept. Its body is empty."""
