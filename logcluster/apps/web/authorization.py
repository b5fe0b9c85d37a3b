"""Reads the Authorization header."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

AUTHORIZATION_LENGTH_MAX: Final = 16_384


def parse_authorization(header: str) -> dict[str, str] | None:
    """Return Basic credentials or a bearer token as arguments for `connect`, or None if the header has neither."""
    scheme, _, text = header.strip().partition(" ")
    text = text.strip()
    if text and len(text) <= AUTHORIZATION_LENGTH_MAX:
        if scheme.lower() == "bearer":
            return {"token": text}
        with suppress(ValueError):
            user, _, password = base64.b64decode(text, validate=True).decode().partition(":")
            if scheme.lower() == "basic" and user and password:
                return {"user": user, "password": password}
    return None


def throttled_name(credentials: Mapping[str, str]) -> str:
    """Each token counts for itself, or an expired one would lock out all others that come through the same proxy."""
    return credentials.get("user") or credentials["token"]
