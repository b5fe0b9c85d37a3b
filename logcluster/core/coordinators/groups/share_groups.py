"""Members of share groups, which are Kafka consumers that take records from queues.

Partition leaders deliver the records (ADR 0015), so there is nothing to assign: every member may consume every
partition of its topics. The coordinator only sends members the list of partitions and tracks who is present. This state
ends with the coordinator's leadership, and members rejoin at the next coordinator (ADR 0019).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from logcluster.core.coordinators.groups.requests import JOIN_EPOCH, LEAVE_EPOCH, Topics
from logcluster.core.coordinators.groups.sizes import RECORD_BYTES, size_of_names
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import FencedMemberEpoch, GroupMaxSizeReached, InvalidRequest, UnknownMemberId
from logcluster.model.ids import TopicId
from logcluster.model.limits import QUEUE_TOPICS_MAX

MEMBER_ID_LENGTH_MAX: Final = 64


class ShareHeartbeat(NamedTuple):
    """The heartbeat of a share group member.

    Attributes:
        member_id: chosen by the member.
        member_epoch: the last epoch that it received; 0 to join, and -1 to leave.
        topics: None if unchanged.
    """

    group: str
    member_id: str
    member_epoch: int
    topics: tuple[str, ...] | None
    rack_id: str = ""
    client_id: str = ""
    client_host: str = ""
    principal: str = ""


class ShareTopic(NamedTuple):
    """A topic of which a member takes records from all partitions."""

    topic_id: TopicId
    name: str
    partition_count: int


class ShareMember(NamedTuple):
    """A member as it was after its last heartbeat."""

    member_id: str
    member_epoch: int
    topics: tuple[str, ...]
    assignment: tuple[ShareTopic, ...]
    rack_id: str
    client_id: str
    client_host: str
    seen_ms: int
    principal: str = ""

    @property
    def size_bytes(self) -> int:
        return 2 * RECORD_BYTES + size_of_names((*self.topics, self.rack_id, self.client_id))


class ShareHeartbeatResult(NamedTuple):
    """The response to a heartbeat. `assignment` is None if unchanged."""

    member_epoch: int
    assignment: tuple[ShareTopic, ...] | None


class ShareGroups:
    """The members of all share groups that one broker coordinates.

    Args:
        session_timeout_ms: a member without a heartbeat for this long is removed.
        members_max: the maximum size of one group.
    """

    def __init__(self, *, session_timeout_ms: int, members_max: int, pool: Pool) -> None:
        self._pool = pool
        self.session_timeout_ms = session_timeout_ms
        self.members_max = members_max
        self._groups: dict[str, dict[str, ShareMember]] = {}
        self._by_age: dict[tuple[str, str], None] = {}
        """Group and member, those first that were not heard of for the longest time."""

    def heartbeat(self, request: ShareHeartbeat, topics: Topics, now_ms: int) -> ShareHeartbeatResult:
        """Let a member join, stay or leave.

        Raises:
            InvalidRequest: nobody can be a member like this.
            UnknownMemberId, FencedMemberEpoch: it has to join again.
            GroupMaxSizeReached: there is no place for one more.
            LimitExceeded: the user's share of the pool is used up.
        """
        self.expire(now_ms)
        group, member_id, epoch = request.group, request.member_id, request.member_epoch
        if epoch < LEAVE_EPOCH or not 0 < len(member_id) <= MEMBER_ID_LENGTH_MAX:
            raise InvalidRequest("a share group heartbeat requires a member id and a member epoch of at least -1")
        if epoch == LEAVE_EPOCH:
            self._remove(group, member_id)
            return ShareHeartbeatResult(LEAVE_EPOCH, None)
        members = self._groups.get(group, {})
        before = members.get(member_id)
        if epoch == JOIN_EPOCH:
            if before is None and len(members) >= self.members_max:
                raise GroupMaxSizeReached(
                    f"share group {group!r} has reached its maximum size of {self.members_max} members", group=group
                )
        elif before is None:
            raise UnknownMemberId(f"share group {group!r} has no member {member_id}", member_id=member_id)
        elif epoch > before.member_epoch:
            raise FencedMemberEpoch(member_id=member_id, member_epoch=before.member_epoch)
        names = request.topics
        if names is None:
            if before is None or epoch == JOIN_EPOCH:
                raise InvalidRequest("at least one topic is required to join a share group")
            names = before.topics
        elif len(names) > QUEUE_TOPICS_MAX:
            raise InvalidRequest(f"a member can subscribe to at most {QUEUE_TOPICS_MAX} topics, got {len(names)}")
        assignment = tuple(
            ShareTopic(found[0], name, found[1])
            for name in dict.fromkeys(names)
            if (found := topics.size(name)) is not None
        )
        member_epoch = 1 if before is None else before.member_epoch + (assignment != before.assignment)
        member = ShareMember(
            member_id,
            member_epoch,
            names,
            assignment,
            request.rack_id or ("" if before is None else before.rack_id),
            request.client_id,
            request.client_host,
            now_ms,
            request.principal,
        )
        size_bytes = member.size_bytes
        self._pool.check(member.principal, size_bytes - (0 if before is None else before.size_bytes))
        self._remove(group, member_id)
        self._pool.add(member.principal, size_bytes)
        self._groups.setdefault(group, {})[member_id] = member
        self._by_age[group, member_id] = None
        return ShareHeartbeatResult(member_epoch, None if epoch == member_epoch else assignment)

    def members(self, group: str, now_ms: int) -> list[ShareMember]:
        """Who is there, by id."""
        self.expire(now_ms)
        return sorted(self._groups.get(group, {}).values())

    def groups(self, now_ms: int) -> list[str]:
        """Groups with members, by name."""
        self.expire(now_ms)
        return sorted(self._groups)

    def forget(self, groups: Collection[str]) -> None:
        """Another broker coordinates these now."""
        for group in groups:
            for member_id in list(self._groups.get(group, ())):
                self._remove(group, member_id)

    def expire(self, now_ms: int) -> None:
        """Remove the members whose session has ended."""
        while self._by_age:
            group, member_id = next(iter(self._by_age))
            if self._groups[group][member_id].seen_ms + self.session_timeout_ms > now_ms:
                return
            self._remove(group, member_id)

    def _remove(self, group: str, member_id: str) -> None:
        if (group, member_id) in self._by_age:
            del self._by_age[group, member_id]
            members = self._groups[group]
            member = members.pop(member_id)
            self._pool.add(member.principal, -member.size_bytes)
            if not members:
                del self._groups[group]
