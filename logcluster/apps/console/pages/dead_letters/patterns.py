"""Decides which error messages are the same failure: those that differ only in IDs and numbers."""

from __future__ import annotations

import re
from hashlib import blake2b
from typing import Final

from logcluster.model.limits import QUEUE_TEXT_LENGTH_MAX

_ERROR_NAME: Final = re.compile(r"[A-Za-z_][\w.]*+: ")
_VARIABLE: Final = re.compile(
    r"(?<![\w@.+-])(?:"
    r"(?P<code>(?i:http|status|code|errno|error)[ :=]{1,2}\d{1,3}\b(?![@.+-]\w))"
    r"|(?:[^\W\d]|[.+-])*+[\d@][\w@.+-]*+"
    r")"
)
"""A status code, which tells failures apart, or else a word with a digit or an `@`. Matches in linear time."""


def error_pattern(error: str) -> str:
    """Replace the numbers, IDs and addresses in a message with `#`. The name of the exception is kept."""
    error = error[:QUEUE_TEXT_LENGTH_MAX]
    name = _ERROR_NAME.match(error)
    start = 0 if name is None else name.end()
    return error[:start] + _VARIABLE.sub(lambda found: found["code"] or "#", error[start:])


def error_key(reason: str, error: str) -> str:
    """A short identifier of a failure, for addresses. It is the same in every process."""
    return blake2b(f"{reason}\n{error_pattern(error)}".encode(), digest_size=8).hexdigest()
