"""HTTP requests and responses, as the APIs and the signature checks see them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, TypeAlias


class Request(NamedTuple):
    """A complete request.

    Attributes:
        path, query: as received, without percent-decoding.
        headers: by lowercase name, decoded as Latin-1. The values of a repeated header are joined with commas.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: bytes


def base_url(request: Request, *, is_encrypted: bool) -> str:
    """Return the scheme and host by which the client has reached this broker. The listener has validated `Host`."""
    is_https = is_encrypted or request.headers.get("x-forwarded-proto") == "https"  # a proxy has ended the TLS
    return f"{'https' if is_https else 'http'}://{request.headers.get('host', '')}"


class Response(NamedTuple):
    """A response. The listener adds `Content-Length`, `Date` and `Connection`.

    Attributes:
        action: the operation's name, for metrics; never text from the request. Empty if the operation is unknown.
    """

    status: int
    headers: Sequence[tuple[str, str]]
    body: bytes
    action: str = ""


SignatureProblem: TypeAlias = Literal["missing", "malformed", "unknown-key", "mismatch", "skewed"]


class SignatureRefused(Exception):
    """A request is not signed with a valid access key. Each API has its own error code for each problem."""

    def __init__(self, problem: SignatureProblem, message: str) -> None:
        super().__init__(message)
        self.problem = problem
