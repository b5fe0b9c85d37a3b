"""Which callers may send large requests: every caller that may connect."""

from __future__ import annotations

from logcluster.broker.requests.access import Access, Operation
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import BrokerNotAvailable, ClusterAuthorizationFailed, LogClusterError
from logcluster.model.limits import UNAUTHENTICATED_REQUEST_BYTES_MAX


def large_request_refusal(caller: Caller, *, access: Access, may_have_users: bool) -> LogClusterError | None:
    """The error for a request above `UNAUTHENTICATED_REQUEST_BYTES_MAX`; None if the caller may send one.

    Args:
        may_have_users: False if the cluster certainly has none, even while this node does not know the metadata.
    """
    if caller.is_node or caller.principal != ANONYMOUS:
        return None
    try:
        if access.may(caller, Operation.CONNECT):
            return None
    except LogClusterError as error:
        return BrokerNotAvailable(error.message, hint=error.hint) if may_have_users or caller.is_external else None
    return ClusterAuthorizationFailed(
        f"requests are limited to {UNAUTHENTICATED_REQUEST_BYTES_MAX:,} bytes until the client has authenticated",
        principal=caller.principal,
        hint="connect as a user, with a password or a token; see docs/security.md",
    )
