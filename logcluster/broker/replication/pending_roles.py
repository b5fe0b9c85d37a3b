"""Roles that committed metadata has assigned to this broker's partitions, and that have not been applied yet.

Invariant: a partition is listed at most once, with its newest registration. An older one is never applied after it.
"""

from __future__ import annotations

from collections import OrderedDict

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.ids import TopicIdPartition
from logcluster.model.probes import probe


class PendingRoles:
    """The pending role changes of one broker, in order of urgency.

    Producers wait for partitions that lost their leader, so those come first: the ones that this broker now leads, then
    the ones with a new leader elsewhere. Partitions in their first leader epoch, which are mostly new and empty, come
    last.
    """

    __slots__ = ("_broker_id", "_by_rank")

    def __init__(self, *, broker_id: int) -> None:
        self._broker_id = broker_id
        # A plain dict would scan its deleted entries each time to find the first one.
        self._by_rank: tuple[OrderedDict[TopicIdPartition, PartitionRegistration], ...] = (
            OrderedDict(),
            OrderedDict(),
            OrderedDict(),
        )

    def __len__(self) -> int:
        return sum(map(len, self._by_rank))

    def add(self, registration: PartitionRegistration) -> None:
        """Queue a registration, replacing any older one of the same partition."""
        key = TopicIdPartition(registration.topic_id, registration.partition)
        if self.drop(key):
            probe("replication.roles.overtaken")
        self._by_rank[self._rank(registration)][key] = registration

    def drop(self, key: TopicIdPartition) -> bool:
        """Remove a partition's pending change. Return whether it had one."""
        first, second, last = self._by_rank
        return bool(first.pop(key, None) or second.pop(key, None) or last.pop(key, None))

    def clear(self) -> None:
        """Remove all pending changes."""
        for queue in self._by_rank:
            queue.clear()

    def next(self) -> PartitionRegistration:
        """Remove and return the most urgent change. There must be one."""
        return next(queue for queue in self._by_rank if queue).popitem(last=False)[1]

    def _rank(self, registration: PartitionRegistration) -> int:
        if registration.leader_epoch == 0:
            return 2
        return 0 if registration.leader_id == self._broker_id else 1
