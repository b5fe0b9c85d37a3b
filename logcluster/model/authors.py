"""The stored identity of a caller on whose behalf a broker writes later. An empty text stands for the cluster."""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Final, NamedTuple

from logcluster.model.caller import Caller

AUTHORS_SEPARATOR: Final = "\n"
"""An AMQP definition has an author for each user who has declared it."""


class Author(NamedTuple):
    """A caller, and whether it was a user in the metadata. Tokens and certificates need no such user."""

    caller: Caller
    is_user: bool


def encode_author(caller: Caller, *, is_user: bool) -> str:
    """Keep what ACLs match: the principal, the address and the roles of its token."""
    return json.dumps([caller.principal, caller.address, int(is_user), *caller.roles], separators=(",", ":"))


@lru_cache(maxsize=1_024)
def decode_author(text: str) -> Author:
    """A malformed text, which only an import can have stored, is a deleted user."""
    try:
        principal, address, is_user, *roles = map(str, json.loads(text))
    except ValueError, TypeError:
        principal, address, is_user, roles = "", "", "1", []
    return Author(Caller(principal, "", address, "", roles=tuple(roles)), is_user == "1")


def principal_of(author: str) -> str:
    return author and decode_author(author).caller.principal
