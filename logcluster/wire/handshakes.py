"""Explains the errors that TLS libraries report for a failed handshake.

The lane gets OpenSSL's errors, and gRPC embeds BoringSSL's in a status. The two differ mostly in spelling.
"""

from __future__ import annotations

from typing import Final

_WRONG_NAME: Final = "the peer's certificate is not valid for this"
_MEANINGS: Final = (
    ("wrong version number", "the peer does not use TLS, or supports no TLS version that this side accepts"),
    ("record layer failure", "the peer does not use TLS, or supports no TLS version that this side accepts"),
    ("certificate required", "the peer requires a client certificate, but none was provided"),
    ("alert unknown ca", "the peer does not trust this side's certificate"),
    ("alert bad certificate", "the peer rejected this side's certificate"),
    ("alert certificate expired", "the peer reports that this side's certificate has expired"),
    (
        "alert handshake failure",
        "the peer rejected the handshake: it requires a client certificate, or other cipher suites",
    ),
    ("hostname mismatch", f"{_WRONG_NAME} host name"),
    ("hostname verification", f"{_WRONG_NAME} host name"),
    ("ip address mismatch", f"{_WRONG_NAME} address"),
    ("certificate has expired", "the peer's certificate has expired"),
    ("certificate verify failed", "the peer's certificate is not signed by a trusted CA (ca_file)"),
)
"""The first that fits; reasons stand before what they are reasons of."""


def meaning(words: str) -> str:
    """Say what `words` mean, and repeat them for who wants to look them up."""
    plain = words.lower().replace("_", " ")
    told = next((told for sign, told in _MEANINGS if sign in plain), "TLS failed")
    return f"{told} ({words})"


def advice(explanation: str) -> str | None:
    """Return the hint for a result of `meaning`, or None if the default hint of `TlsHandshakeFailed` fits."""
    if _WRONG_NAME in explanation:
        return "connect with a name that is in the peer's certificate, or reissue the certificate with this host"
    return None
