"""Resolves the partitions of produce, fetch and offset requests.

A request with a topic id never reaches another topic of the same name (KIP-516), and does not learn its leader.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable, Sized
from typing import Protocol

from logcluster.broker.replication.partition import Partition
from logcluster.model.errors import InvalidRequest, NotLeaderOrFollower, UnknownTopicId
from logcluster.model.ids import TopicId
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget


class PartitionFinder(Protocol):
    """Finds the partitions that this broker hosts."""

    def partition(self, topic: str, index: int) -> Partition:
        """Raises UnknownTopicOrPartition, NotLeaderOrFollower."""
        ...

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        """Raises UnknownTopicId, NotLeaderOrFollower."""
        ...


class NamesPartition(Protocol):
    """The part of a request that identifies one partition."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def topic_id(self) -> bytes:
        """Empty: of whichever topic has the name."""
        ...


def find_partition(partitions: PartitionFinder, item: NamesPartition, allows_restoring: bool = False) -> Partition:
    """The hosted replica of the partition whose records a client reads or writes.

    Raises:
        TopicBeingRestored: the topic is incomplete.
        UnknownTopicId: the topic of this name is another one than the client believes.
        UnknownTopicOrPartition, NotLeaderOrFollower: see `PartitionFinder`.
    """
    topic_id = item.topic_id
    try:
        partition = partitions.partition(item.topic, item.partition)
    except NotLeaderOrFollower:
        if topic_id:
            # Who leads another topic must not be told: its leader epochs say nothing about this one's.
            with contextlib.suppress(NotLeaderOrFollower):
                partitions.partition_by_id(TopicId(topic_id), item.partition)
        raise
    if topic_id and partition.topic_id != topic_id:
        raise UnknownTopicId(
            f"the topic id in the request does not match the current id of topic {item.topic!r}",
            topic=item.topic,
            topic_id=topic_id.hex(),
        )
    if partition.replica.config.restore_id and not allows_restoring:
        partition.replica.check_not_restoring()
    return partition


def find_any_partition(partitions: PartitionFinder, item: NamesPartition) -> Partition:
    """As `find_partition`, even if the topic is being restored."""
    return find_partition(partitions, item, allows_restoring=True)


def check_partition_count(items: Sized) -> None:
    """Refuse a request that names more partitions than a cluster has.

    Raises:
        InvalidRequest: it does.
    """
    if len(items) > PARTITIONS_PER_REQUEST_MAX:
        raise InvalidRequest(
            f"a request may have at most {PARTITIONS_PER_REQUEST_MAX} partitions", partition_count=len(items)
        )


async def in_turns[Item](items: Iterable[Item], turns: LoopBudget) -> AsyncIterator[Item]:
    """The items of a long request, with room for others between them."""
    for index, item in enumerate(items, 1):
        if not index % PARTITIONS_PER_TURN:
            await turns.next()
        yield item
