"""Members of classic groups on one broker, whose requests may have to wait for other members.

A waiting request is woken by a decision of the coordinator (`Result.wake`), and is then submitted again. Only the
coordinator computes responses, so there is no second state to keep consistent. The coordinator is notified when the
caller disconnects or times out, so a member with a broken connection does not delay the group.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar

from logcluster.broker.coordinators.groups.watchers import Watchers
from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    LeaveGroup,
    LeaveResult,
    SyncGroup,
    SyncResult,
)
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import GroupStateRecord
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition, uuid_of

Response = TypeVar("Response")
GroupHandler = Callable[[Group, int, int], Result[GroupStateRecord, Response]]


class ClassicMembers(Listener):
    """Serves the requests of classic group members, as a listener of the runtime.

    Args:
        random_id: returns 16 unique bytes.
    """

    def __init__(
        self,
        coordinator: GroupCoordinator,
        runtime: CoordinatorRuntime,
        *,
        random_id: Callable[[], bytes],
    ) -> None:
        self._coordinator = coordinator
        self._runtime = runtime
        self._random_id = random_id
        self._watchers = Watchers()
        runtime.listen(self)

    async def join(self, request: JoinGroup, *, timeout_ms: int) -> JoinResult:
        """Have a member take part in the next generation; waits until everybody has joined, or had the time to.

        Args:
            timeout_ms: for the coordinator's own work; the round has its own end.

        Raises:
            MemberIdRequired: join again with the member id that it names.
            LogClusterError: as `GroupCoordinator.join` and `CoordinatorRuntime.submit`.
        Cancellation: the member has not joined.
        """
        is_newcomer = not request.member_id
        asked = replace(request, member_id=self._new_member_id(request)) if is_newcomer else request

        def join(group: Group, now_ms: int, wall_ms: int) -> Result[GroupStateRecord, Any]:
            return self._coordinator.join(group, asked, now_ms, wall_ms, is_newcomer=is_newcomer)

        def look(group: Group, _now_ms: int, _wall_ms: int) -> Result[GroupStateRecord, Any]:
            return self._coordinator.join_outcome(group, asked)

        result: JoinResult = await self._wait(asked, join, look, timeout_ms=timeout_ms)
        return result

    def _new_member_id(self, request: JoinGroup) -> str:
        """For a newcomer: what people call it, and chance."""
        name = request.instance_id or request.client_id or "member"
        return f"{name}-{uuid_of(int.from_bytes(self._random_id(), 'big'))}"

    async def sync(self, request: SyncGroup, *, timeout_ms: int) -> SyncResult:
        """Give a member its assignment; waits until the leader has made it.

        Raises:
            LogClusterError: as `GroupCoordinator.sync` and `CoordinatorRuntime.submit`.
        Cancellation: what a leader brought may be taken.
        """

        def sync(group: Group, now_ms: int, wall_ms: int) -> Result[GroupStateRecord, Any]:
            return self._coordinator.sync(group, request, now_ms, wall_ms)

        result: SyncResult = await self._wait(request, sync, sync, timeout_ms=timeout_ms)
        return result

    async def _wait(
        self, request: JoinGroup | SyncGroup, ask: GroupHandler[Any], look: GroupHandler[Any], *, timeout_ms: int
    ) -> Any:
        """Ask once, and look again whenever the member is woken, until there is an answer."""
        key, member_id = request.group, request.member_id
        self._coordinator.check_group_id(key)
        watcher = self._watchers.add(key, member_id)
        answer = None
        try:
            answer = await self._runtime.submit(key, ask, timeout_ms=timeout_ms)
            while answer is None:
                await watcher.wait()
                answer = await self._runtime.submit(key, look, timeout_ms=timeout_ms)
        finally:
            self._watchers.remove(key, member_id, watcher)
            if answer is None:
                self._runtime.post(
                    key, lambda group, now_ms, wall_ms: self._coordinator.withdraw(group, request, now_ms, wall_ms)
                )
        if isinstance(answer, LogClusterError):
            raise answer
        return answer

    async def heartbeat(self, request: ClassicHeartbeat, *, timeout_ms: int) -> None:
        """Hear a member.

        Raises:
            RebalanceInProgress: it has to join again.
            LogClusterError: as `GroupCoordinator.classic_heartbeat` and `CoordinatorRuntime.submit`.
        """
        self._coordinator.check_group_id(request.group)
        refusal = await self._runtime.submit(
            request.group,
            lambda group, *now: self._coordinator.classic_heartbeat(group, request, *now),
            timeout_ms=timeout_ms,
        )
        if refusal is not None:
            raise refusal

    async def leave(self, request: LeaveGroup, *, timeout_ms: int) -> LeaveResult:
        """Let members go; errors of single ones are in the result.

        Raises:
            LogClusterError: as `CoordinatorRuntime.submit`.
        Cancellation: they may be gone.
        """
        self._coordinator.check_group_id(request.group)
        return await self._runtime.submit(
            request.group, lambda group, *now: self._coordinator.leave(group, request, *now), timeout_ms=timeout_ms
        )

    # -- what the runtime tells --------------------------------------------------------------------------------------

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Wake members that have to look again."""
        for member_id in result.wake:
            self._watchers.wake(key, member_id)

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """When a leadership ends, members of the shard's groups have to look for their coordinator."""
        if state == "standby":
            self._watchers.end_shard(shard.partition, self._runtime.shard_index)
