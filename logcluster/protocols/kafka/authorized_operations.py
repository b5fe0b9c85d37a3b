"""Encodes the operations that a client may perform on a resource as Kafka's bit field."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.model.rights import AclOperation

NOT_ASKED: Final = -(2**31)
"""As bits."""


def bits(operations: Iterable[AclOperation]) -> int:
    """As messages have them that are written by hand: one bit for each."""
    return sum(1 << operation for operation in operations)
