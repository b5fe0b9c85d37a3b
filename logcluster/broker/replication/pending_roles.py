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
        # A plain dict would look through all that was taken out of it for each first entry.
        self._by_rank: tuple[OrderedDict[TopicIdPartition, PartitionRegistration], ...] = (
            OrderedDict(),
            OrderedDict(),
            OrderedDict(),
        )

    def __len__(self) -> int:
        return sum(map(len, self._by_rank))

    def add(self, registration: PartitionRegistration) -> None:
        """Take it later; it replaces an older one of the same partition."""
        key = TopicIdPartition(registration.topic_id, registration.partition)
        if self.drop(key):
            probe("replication.roles.overtaken")
        self._by_rank[self._rank(registration)][key] = registration

    def drop(self, key: TopicIdPartition) -> bool:
        """Nothing is due any more; returns whether something was."""
        first, second, last = self._by_rank
        return bool(first.pop(key, None) or second.pop(key, None) or last.pop(key, None))

    def clear(self) -> None:
        """Nothing is due any more."""
        for due in self._by_rank:
            due.clear()

    def next(self) -> PartitionRegistration:
        """Take out the one that is to be taken next; there must be one."""
        return next(due for due in self._by_rank if due).popitem(last=False)[1]

    def _rank(self, registration: PartitionRegistration) -> int:
        if registration.leader_epoch == 0:
            return 2
        return 0 if registration.leader_id == self._broker_id else 1
