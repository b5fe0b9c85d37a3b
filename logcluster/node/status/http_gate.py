"""Authorizes HTTP requests. A client needs permission to describe the cluster, unless the cluster has no users.

A client authenticates with its certificate or with the `authorization` header, as over gRPC. Credentials are not
checked when no permission is required, so a scraper may send a password before the first user is created.
"""

from __future__ import annotations

from typing import Final

from logcluster.broker.authentication.authenticator import OAUTHBEARER, PLAIN, Authenticator
from logcluster.broker.authentication.identity import Peer
from logcluster.broker.requests.access import Access, Operation
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import (
    AuthenticationFailed,
    ClusterAuthorizationFailed,
    LogClusterError,
    OverloadedError,
    UnavailableError,
)
from logcluster.node.services.authentication_service import authorized
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.http import Refusal, Visitor

LISTENER: Final = "http"
RETRY_AFTER: Final = ("retry-after", "2")
_SCHEMES: Final = {PLAIN: 'Basic realm="logcluster", charset="UTF-8"', OAUTHBEARER: 'Bearer realm="logcluster"'}


class HttpGate:
    """The `rpc.http.Gate` of one node.

    Args:
        may_have_users: False if the cluster certainly has no users, even before this node has loaded the metadata.
    """

    def __init__(
        self, authenticator: Authenticator, *, access: Access, certificates: Certificates, may_have_users: bool
    ) -> None:
        self._authenticator = authenticator
        self._access = access
        self._certificates = certificates
        self._may_have_users = may_have_users

    async def __call__(self, visitor: Visitor) -> Refusal | None:
        peer = Peer(LISTENER, visitor.address, visitor.is_encrypted)
        try:
            await self._check(visitor)
        except (AuthenticationFailed, ClusterAuthorizationFailed) as error:
            if isinstance(error, AuthenticationFailed) or error.facts.get("principal") == ANONYMOUS:
                return _refusal(401, error, ("www-authenticate", self._schemes(peer)))
            return _refusal(403, error)
        except OverloadedError as error:
            return _refusal(429, error, RETRY_AFTER)
        except UnavailableError as error:
            return _refusal(503, error, RETRY_AFTER) if self._may_have_users else None
        return None

    async def _check(self, visitor: Visitor) -> None:
        refusal = self._certificates.refusal_of(visitor.certificate)
        if refusal is not None:
            raise refusal
        caller = self._certificates.caller(visitor.certificate, listener=LISTENER, address=visitor.address)
        try:
            self._access.check(caller, Operation.DESCRIBE_CLUSTER)
        except ClusterAuthorizationFailed:
            if not visitor.authorization:
                raise
            caller = await authorized(self._authenticator, visitor.authorization, caller, visitor.is_encrypted)
            self._access.check(caller, Operation.DESCRIBE_CLUSTER)

    def _schemes(self, peer: Peer) -> str:
        """How this peer may say who it is. No browser asks for a password then that others would read."""
        offered = self._authenticator.mechanisms(peer)
        return ", ".join(scheme for mechanism, scheme in _SCHEMES.items() if mechanism in offered) or "Session"


def _refusal(status: int, error: LogClusterError, *headers: tuple[str, str]) -> Refusal:
    told = f"{error.message}\n" + (f"next: {error.hint}\n" if error.hint else "")
    return Refusal((status, "text/plain; charset=utf-8", told.encode()), headers)
