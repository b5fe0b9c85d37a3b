"""Signed session tokens, which authenticated callers use for calls that have no connection of their own.

A token contains everything that the broker needs, so the broker stores nothing and many sessions cost no memory.
"""

from __future__ import annotations

import hmac
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

from logcluster.broker.authentication.identity import Identity

LIFETIME_MS: Final = 60 * 60 * 1000
"""Of a session whose credential does not end earlier; clients get another one in time."""
_SIGNATURE_SIZE_BYTES: Final = 32


class SessionTokens:
    """Creates and verifies session tokens.

    Args:
        key: the signing key. Anyone who has it can impersonate any user.
    """

    def __init__(self, key: bytes) -> None:
        self._key = hmac.digest(key, b"logcluster session", "sha256")

    def token_of(self, identity: Identity, *, now_ms: int) -> str:
        """A token for one hour, or as long as the credential lasts."""
        expires_ms = now_ms + LIFETIME_MS
        if identity.expires_ms is not None:
            expires_ms = min(expires_ms, identity.expires_ms)
        said = json.dumps(identity._replace(expires_ms=expires_ms), separators=(",", ":")).encode()
        return urlsafe_b64encode(hmac.digest(self._key, said, "sha256") + said).decode()

    def identity_of(self, token: str) -> Identity | None:
        """Whom a token stands for, which may have ended; None: it is none of ours."""
        try:
            decoded = urlsafe_b64decode(token.encode())
        except ValueError:
            return None
        signature, said = decoded[:_SIGNATURE_SIZE_BYTES], decoded[_SIGNATURE_SIZE_BYTES:]
        if not hmac.compare_digest(signature, hmac.digest(self._key, said, "sha256")):
            return None
        principal, roles, *others = json.loads(said)
        return Identity(principal, tuple(roles), *others)
