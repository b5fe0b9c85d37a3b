"""Whether the responses of all brokers together list everything that a kind of coordinator stores.

Each broker lists the shards that it serves. A shard that is between two leaders is in no response, and its groups or
transactions must not appear to be absent.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from logcluster.model.errors import CoordinatorLoadInProgress, CoordinatorNotAvailable


@dataclass(frozen=True, slots=True, kw_only=True)
class Coverage:
    """The partitions of a coordinator's topic that one broker's list covers.

    Attributes:
        partition_count: 0 if the topic does not exist.
        loading: partitions that the broker leads, but cannot list yet.
        offline: partitions without a leader, according to the broker's metadata.
    """

    topic: str = ""
    partition_count: int = 0
    listed: tuple[int, ...] = ()
    loading: tuple[int, ...] = ()
    offline: tuple[int, ...] = ()


def offline_partitions(coverages: Collection[Coverage]) -> set[int]:
    """The partitions that a partial list omits."""
    return {index for one in coverages for index in one.offline}.difference(*(one.listed for one in coverages))


def check_complete(coverages: Collection[Coverage], *, what: str, allow_partial: bool = False) -> None:
    """Check the responses of all active brokers. With `allow_partial`, offline partitions may be missing.

    Raises:
        CoordinatorLoadInProgress, CoordinatorNotAvailable: a partition is missing; ask all brokers again.
    """
    if loading := sum(len(one.loading) for one in coverages):
        raise CoordinatorLoadInProgress(f"cannot list all {what}: new coordinators are loading {loading} partitions")
    if not coverages and not allow_partial:
        raise CoordinatorNotAvailable(f"cannot list all {what}: no broker is active")
    if not coverages:
        return
    newest = max(coverages, key=lambda one: one.partition_count)
    missing = set(range(newest.partition_count)).difference(*(one.listed for one in coverages))
    if allow_partial:
        missing -= offline_partitions(coverages)
    if missing:
        numbers = ", ".join(map(str, sorted(missing)))
        subject = f"partitions {numbers} of {newest.topic} have"
        if len(missing) == 1:
            subject = f"partition {numbers} of {newest.topic} has"
        raise CoordinatorNotAvailable(
            f"cannot list all {what}: {subject} no coordinator",
            hint=f"`logcluster topic describe {newest.topic}` shows the brokers to start",
            topic=newest.topic,
        )
