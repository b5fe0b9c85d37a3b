"""What a client may do with a thing, as Kafka numbers operations."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.broker.requests.access import Access
from logcluster.model.caller import Caller
from logcluster.model.rights import AclOperation, ResourceType

NOT_ASKED: Final = -(2**31)
"""As bits."""


def on_group(access: Access, caller: Caller, name: str) -> frozenset[AclOperation]:
    """With a group of any kind."""
    return access.allowed_operations(caller, ResourceType.GROUP, name)


def bits(operations: Iterable[AclOperation]) -> int:
    """As messages have them that are written by hand: one bit for each."""
    return sum(1 << operation for operation in operations)
