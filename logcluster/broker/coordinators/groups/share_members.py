"""Members of the share groups that this broker coordinates. See `core.coordinators.groups.share_groups`."""

from __future__ import annotations

from collections.abc import Callable

from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.core.coordinators.groups.requests import Topics
from logcluster.core.coordinators.groups.share_groups import (
    ShareGroups,
    ShareHeartbeat,
    ShareHeartbeatResult,
    ShareMember,
)
from logcluster.model.errors import LogClusterError, NotCoordinator
from logcluster.model.ids import TopicPartition
from logcluster.model.names import check_group_id


class LocalShareMembers(Listener):
    """The share group members on this broker. It listens to the runtime, whose shards determine the groups coordinated
    here.

    Args:
        topics: returns the current view of topics.

    Attributes:
        heartbeat_interval_ms: the heartbeat interval that is sent to members.
    """

    def __init__(
        self,
        groups: ShareGroups,
        runtime: CoordinatorRuntime,
        *,
        topics: Callable[[], Topics],
        now_ms: Callable[[], int],
        heartbeat_interval_ms: int,
    ) -> None:
        self.heartbeat_interval_ms = heartbeat_interval_ms
        self._groups = groups
        self._runtime = runtime
        self._topics = topics
        self._now_ms = now_ms
        runtime.listen(self)

    def heartbeat(self, request: ShareHeartbeat) -> ShareHeartbeatResult:
        """Let a member join, stay or leave.

        Raises:
            InvalidGroupId: nothing can be called so.
            NotCoordinator, CoordinatorNotAvailable: ask elsewhere, or again.
            LogClusterError: as `ShareGroups.heartbeat`.
        """
        self._require_coordinator(request.group)
        return self._groups.heartbeat(request, self._topics(), self._now_ms())

    def members(self, group: str) -> list[ShareMember]:
        """Who is there, by id.

        Raises:
            InvalidGroupId, NotCoordinator, CoordinatorNotAvailable: as `heartbeat`.
        """
        self._require_coordinator(group)
        return self._groups.members(group, self._now_ms())

    def is_coordinated(self, group: str) -> bool:
        """Whether it is this broker's."""
        try:
            self._require_coordinator(group)
        except LogClusterError:
            return False
        return True

    def groups(self) -> list[str]:
        """Groups with members that this broker coordinates, by name."""
        return self._groups.groups(self._now_ms())

    def _require_coordinator(self, group: str) -> None:
        check_group_id(group)
        if self._runtime.serving_shard_of(group).state == "standby":
            raise NotCoordinator("this broker is not the coordinator of the group")

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """When a leadership ends, members have to look for their coordinator."""
        if state == "standby":
            self._groups.forget([group for group in self.groups() if self._is_in(group, shard)])

    def _is_in(self, group: str, shard: TopicPartition) -> bool:
        try:
            return self._runtime.shard_index(group) == shard.partition
        except LogClusterError:
            return True  # the internal topic is gone
