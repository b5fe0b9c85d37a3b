"""Builds a `Caller` from a connection's certificate, address and client name.

The client name is sent as `user-agent`, because every gRPC library can set it and sends it cheaply. gRPC appends its
own version to it. A lane client sends it with the first call of a connection.
"""

from __future__ import annotations

import hashlib
import os
import socket
import sys
from collections.abc import Iterable
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from logcluster.model.caller import ANONYMOUS, NOBODY, Caller

CLIENT_ID_KEY: Final = "user-agent"
CLIENT_ID_LENGTH_MAX: Final = 128
_GRPC_WORDS: Final = "grpc-"


CURRENT_CALLER: Final[ContextVar[Caller]] = ContextVar("caller")
"""Of the gRPC call that the task answers; `grpc_callers` sets it."""


def caller_of(context: Any) -> Caller:
    """Return the caller from a handler's context, on any transport."""
    caller: Caller | None = getattr(context, "caller", None)
    return CURRENT_CALLER.get(NOBODY) if caller is None else caller


def subject_of(certificate: bytes | None) -> str:
    """The principal that a certificate in DER form stands for."""
    if not certificate:
        return ANONYMOUS
    from cryptography import x509  # nodes without TLS do not wait for it

    try:
        return x509.load_der_x509_certificate(certificate).subject.rfc4514_string()
    except ValueError:
        # OpenSSL, which has verified it, is less strict; a fingerprint cannot be taken for a subject of somebody else.
        return f"sha256={hashlib.sha256(certificate).hexdigest()}"


def host_of(peer: str) -> str:
    """A peer's address without family and port: `ipv4:10.0.0.7:4711` is 10.0.0.7.

    The brackets of an IPv6 address are percent-encoded by grpc; the lane writes none.
    """
    family, separator, address = peer.partition(":")
    if not separator or family not in ("ipv4", "ipv6"):
        return peer
    host = address.rpartition(":")[0]
    return (unquote(host) if host.startswith("%5B") else host).strip("[]")


def client_id_in(metadata: Iterable[tuple[str, str | bytes]]) -> str:
    """What a client calls itself in the metadata of a call."""
    for key, value in metadata:
        if key == CLIENT_ID_KEY and isinstance(value, str):
            client_id = "" if value.startswith(_GRPC_WORDS) else value.partition(f" {_GRPC_WORDS}")[0]
            return client_id[:CLIENT_ID_LENGTH_MAX]
    return ""


def process_name() -> str:
    """This process as `HOST:PID`."""
    return f"{socket.gethostname():.200}:{os.getpid()}"


def program_name() -> str:
    """What a client calls itself by default: the name of the program that runs, as far as HTTP lets it pass."""
    path = Path(sys.argv[0] if sys.argv else "")
    name = path.parent.name if path.name == "__main__.py" else path.name
    return "".join(letter for letter in name if " " <= letter <= "~") if name not in ("", "-c", "-") else "python"
