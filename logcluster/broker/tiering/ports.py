"""The interfaces that tiered storage requires of the rest of the cluster."""

from __future__ import annotations

from typing import Protocol

from logcluster.model.ids import TopicIdPartition
from logcluster.model.tiering.remote_log import RemoteLog


class RemoteLogCommitter(Protocol):
    """The controller, as the leader of a tiered partition uses it."""

    async def commit(self, partition: TopicIdPartition, leader_epoch: int, proposed: RemoteLog) -> RemoteLog:
        """Commit `current.merge(proposed)` to the metadata log, and return it. A repetition changes nothing.

        Raises:
            FencedLeaderEpoch, NotLeaderOrFollower: this broker does not lead the partition in `leader_epoch`.
            InvalidRequest: the proposal adds records, but the topic is not tiered.
            LogClusterError: the outcome is unknown, and the proposal may still be committed.
        """


class StoreSharing(Protocol):
    """Finds out which brokers see the same objects as this one, unlike those with a private folder or other bucket."""

    def check(self, name: str) -> None:
        """Ask each active broker that is not confirmed yet whether it can read this object. Returns at once."""

    def is_shared_with(self, broker_id: int) -> bool:
        """Whether the broker's current process has read an object that this broker could. True for this broker."""
