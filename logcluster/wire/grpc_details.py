"""Interprets the text of a bare gRPC status, for failures that the status code does not tell apart."""

from __future__ import annotations

from typing import Final

from logcluster.model.error_reasons import CONNECTION_CLOSED, CONNECTION_REFUSED, CONNECTION_TIMED_OUT

CONCURRENCY_DETAILS: Final = "Concurrent RPC limit exceeded"
"""A server refused the call before any handler saw it."""
SIZE_DETAILS: Final = "exceeds the limit"
"""The lane's words for an oversized message. They are part of its protocol, because released clients look for them."""
_NOT_CONNECTED: Final = "failed to connect to all addresses"
_CONNECT_REASONS: Final = {
    CONNECTION_REFUSED: ("connection refused",),
    CONNECTION_CLOSED: ("closed", "reset", "http/2"),
    CONNECTION_TIMED_OUT: ("timed out", "timeout"),
}


def connect_reason(details: str) -> str | None:
    """Return why a channel could not connect, or None for any other failure."""
    return next((reason for reason, signs in _CONNECT_REASONS.items() if _failed_to_connect(details, signs)), None)


def is_handshake_failure(details: str) -> bool:
    """Whether a channel reached its peer, but the TLS handshake failed."""
    return _failed_to_connect(details, ("handshake failed", "verification check failed"))


def is_overloaded(details: str) -> bool:
    """Whether the server had too many open calls."""
    return CONCURRENCY_DETAILS in details


def is_too_large(details: str) -> bool:
    """Whether the request or the response exceeded a size limit."""
    return "larger than max" in details or SIZE_DETAILS in details


def root_cause(details: str) -> str:
    """Return the cause of a failure without the text in which gRPC wraps it."""
    cause = details.rpartition("; last error: ")[2].removeprefix("UNKNOWN: ")
    return "the response is not gRPC; this may be an HTTP port" if "Failed parsing HTTP/2" in cause else cause


def _failed_to_connect(details: str, signs: tuple[str, ...]) -> bool:
    lowered = details.lower()
    return _NOT_CONNECTED in lowered and any(sign in lowered for sign in signs)
