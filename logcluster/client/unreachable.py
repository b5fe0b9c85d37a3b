"""Explains why no bootstrap address could be reached, in terms of the likely mistake. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.model.error_reasons import (
    CONNECTION_CLOSED,
    CONNECTION_REFUSED,
    CONNECTION_TIMED_OUT,
)
from logcluster.model.errors import (
    BrokerNotAvailable,
    Disconnected,
    LogClusterError,
    RequestTimedOut,
    UnsupportedVersion,
)
from logcluster.model.ids import Endpoint

_REFUSED: Final = "connection refused"
_CLOSED: Final = "the server closed the connection or uses another protocol"
_SILENT: Final = "no response"
_PORT_HINT: Final = (
    "check that the address is the gRPC port (7070 by default) of a running broker, not its Kafka or HTTP port"
)


def unreachable(failures: Mapping[Endpoint, Sequence[LogClusterError]]) -> BrokerNotAvailable:
    """Create the error for a client that could not connect.

    Args:
        failures: for each bootstrap address, the last error of each transport, other than a timeout.
    """
    reasons = {endpoint: _reason(errors) for endpoint, errors in failures.items()}
    details = ", ".join(f"{endpoint} ({reason})" for endpoint, reason in reasons.items())
    return BrokerNotAvailable(
        f"no broker can be reached; bootstrap addresses: {details}",
        hint=_PORT_HINT if {_CLOSED, _SILENT} & set(reasons.values()) else None,
        addresses=", ".join(map(str, failures)),
    )


def _reason(errors: Sequence[LogClusterError]) -> str:
    reasons = [error.facts.get("reason") for error in errors]
    if CONNECTION_REFUSED in reasons:
        return _REFUSED
    if CONNECTION_CLOSED in reasons:
        return _CLOSED
    if CONNECTION_TIMED_OUT in reasons or all(isinstance(error, RequestTimedOut) for error in errors):
        return _SILENT
    if any(isinstance(error, Disconnected | UnsupportedVersion) for error in errors):
        return _CLOSED
    return errors[0].message
