"""Counts the per-partition work of brokers and controllers where it happens; see `record_work`.

Within the block, the functions that handle each partition during a metadata change are wrapped: writing, reading and
applying its record, and assuming its role on a broker.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from logcluster.broker.replication.role_changes import RoleChanges
from logcluster.core.metadata.image import MetadataDraft
from logcluster.wire import records

Spend = Callable[[int], None]
"""Called with the cost of a piece of work, as in `record_work`: looks at a record, about half a microsecond each."""

COSTS: Final = (
    (records, "record_to_pb", 13),
    (records, "record_from_pb", 14),
    (MetadataDraft, "apply", 7),
    (RoleChanges, "apply_role", 100),
)
COSTS_OF_EACH: Final = (
    (records, "changes_to_pb", 3, len),
    (records, "changes_from_pb", 4, lambda message: len(message.partitions)),
)
"""Of what is done with many partitions in one call, and how many they are."""


@contextmanager
def counted(spend: Spend) -> Iterator[None]:
    """Call `spend` for every piece of work on a partition while the block runs."""
    costs: list[tuple[object, str, int, Callable[[Any], int]]] = [
        (owner, name, cost, _one) for owner, name, cost in COSTS
    ]
    costs += COSTS_OF_EACH
    with ExitStack() as stack:
        for owner, name, cost, count in costs:
            original = getattr(owner, name)
            stack.callback(setattr, owner, name, original)
            setattr(owner, name, _spending(original, cost, count, spend))
        yield


def _one(_subject: Any) -> int:
    return 1


def _spending(original: Callable[..., Any], cost: int, count: Callable[[Any], int], spend: Spend) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        spend(cost * count(arguments[0]))
        return original(*arguments, **options)

    return call
