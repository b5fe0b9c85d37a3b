"""Reports assignments to the attributes of replicas, so that invariants can skip those that an event left alone.

A node hosts dozens of replicas, and most events change none of them. Assignments are intercepted on the classes,
so they are noticed whichever code makes them, and production code has nothing to announce.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.runtime.build import PURE, running_build
from logcluster.storage.log import PartitionLog

CLASSES: Final = (Partition, Replica, PartitionLog)
"""What an `after_event` compares of a replica must be an attribute of one of these."""


@contextmanager
def reported(on_assignment: Callable[[object], None]) -> Iterator[bool]:
    """Call `on_assignment` with each instance of `CLASSES` that has an attribute assigned while the block runs.

    Yields whether that is possible: compiled code bypasses `__setattr__`.
    """
    if running_build() != PURE:
        yield False
        return
    with ExitStack() as stack:
        for owner in CLASSES:
            stack.enter_context(patch.object(owner, "__setattr__", _reporting(owner.__setattr__, on_assignment)))
        yield True


def _reporting(original: Callable[..., None], on_assignment: Callable[[object], None]) -> Callable[..., None]:
    # Not a descriptor for each attribute: that would slow down reads, which are far more frequent.
    def assign(instance: object, name: str, value: object) -> None:
        original(instance, name, value)
        on_assignment(instance)

    return assign
