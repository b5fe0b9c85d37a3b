"""The SASL mechanisms of the AMQP port."""

from __future__ import annotations

from logcluster.core.amqp.tables import MalformedData, decode_table
from logcluster.model.errors import AuthenticationFailed


def mechanisms(certificate: bytes | None) -> tuple[str, ...]:
    """Return the mechanisms that a client is offered."""
    return "PLAIN", "AMQPLAIN", "EXTERNAL" if certificate else "ANONYMOUS"


def credentials(mechanism: str, response: bytes, certificate: bytes | None) -> tuple[str, str] | None:
    """Return the user name and the password, if the mechanism has them. Raises `AuthenticationFailed`."""
    if mechanism not in (offered := mechanisms(certificate)):
        raise AuthenticationFailed(f"unknown authentication mechanism '{mechanism}'; use {', '.join(offered)}")
    if mechanism not in ("PLAIN", "AMQPLAIN"):
        return None
    try:
        if mechanism == "PLAIN":
            acting_as, name, password = response.decode().split("\0")
            if acting_as in ("", name):
                return name, password
        else:  # a table without its length
            table, _ = decode_table(len(response).to_bytes(4) + response)
            if isinstance(login := table.get("LOGIN"), str) and isinstance(secret := table.get("PASSWORD"), str):
                return login, secret
    except MalformedData, ValueError:
        pass
    raise AuthenticationFailed(f"malformed {mechanism} response")
