"""The group coordinator: all group requests, in the form that the coordinator runtime expects.

It has no state of its own. Every method reads the group and returns records and a response. A method that raises has
changed nothing. See docs/protocol/groups.md for the rules, and docs/protocol/coordinators.md for the runtime.

    heartbeat, expire   `members` and `assignment`: target assignments, and how members converge on them
    join, sync, leave   `classic_joining` and `classic`: Kafka's classic protocol, with client-side assignment
    commit, fetch       `offsets`, `pending` for transactional offsets, and `starts` for partitions without one
    describe, delete    `admin`
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from logcluster.core.coordinators.groups import admin, classic, classic_joining, members, offsets, pending, starts
from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    LeaveGroup,
    LeaveResult,
    LeavingMember,
    SyncGroup,
    SyncResult,
)
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.growth import GroupRequest, adds_state
from logcluster.core.coordinators.groups.records import GroupStateRecord
from logcluster.core.coordinators.groups.requests import (
    LEAVE_EPOCH,
    CommitOffsets,
    CommitResult,
    Context,
    DeleteOffsets,
    FetchedOffset,
    FetchOffsets,
    GroupDescription,
    GroupEvents,
    GroupListing,
    GroupSettings,
    Heartbeat,
    HeartbeatResult,
    Start,
    Topics,
)
from logcluster.core.coordinators.machine import Coordinator, Result
from logcluster.model.errors import MemberIdRequired, RebalanceInProgress, UnknownMemberId
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.names import check_group_id
from logcluster.model.transactions import Outcome, TransactionIdentity


class GroupCoordinator(Coordinator[Group, GroupStateRecord]):
    """The request handlers for groups.

    Args:
        topics: returns the broker's current view of topics, and is called once per decision. The view must be at
            least as new as the metadata that made this broker the leader of the group's shard.
    """

    topic = GROUP_TOPIC
    stamps_ages = True

    def __init__(self, settings: GroupSettings, topics: Callable[[], Topics]) -> None:
        self.settings = settings
        self._topics = topics

    def new_entity(self, key: str) -> Group:
        """A group without records: one that does not exist."""
        return Group(key)

    def check_group_id(self, name: str) -> None:
        """Check that a group may be called `name`.

        Raises:
            InvalidGroupId: it may not; says why.
        """
        check_group_id(name)

    def _context(self, now_ms: int, wall_ms: int) -> Context:
        return Context(settings=self.settings, topics=self._topics(), now_ms=now_ms, wall_ms=wall_ms)

    def _check_pool(self, group: Group, request: GroupRequest, principal: str = "") -> None:
        """Refuse growth while the owner's share is used up. Members that are present keep working."""
        pool, owner = self.pool, group.owner or principal
        if pool is not None and owner and not pool.fits(owner, 1) and adds_state(group, request, self._topics()):
            pool.check(owner, 1)

    def heartbeat(
        self, group: Group, request: Heartbeat, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, HeartbeatResult]:
        """Join, stay, report and take partitions, leave; the last also for members of a classic group.

        Raises:
            LogClusterError: as `members.heartbeat` does.
        """
        if group.classic_members and request.member_epoch == LEAVE_EPOCH:
            # Another broker passes it on, which was the coordinator before.
            return self._leave_classic(group, request, now_ms, wall_ms)
        self._check_pool(group, request, request.principal)
        return members.heartbeat(group, request, self._context(now_ms, wall_ms))

    def _leave_classic(
        self, group: Group, request: Heartbeat, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, HeartbeatResult]:
        leaving = LeavingMember(member_id=request.member_id, instance_id=request.instance_id)
        left = self.leave(group, LeaveGroup(group=group.name, members=(leaving,)), now_ms, wall_ms)
        (error,) = left.response.errors
        if error is not None:
            raise error
        return Result(
            records=left.records,
            response=members.farewell(group, LEAVE_EPOCH),
            wake=left.wake,
            on_appended=left.on_appended,
        )

    def connected(self, group: Group, member_id: str) -> None:
        """Note that the member opened a stream; each call has its `disconnected` later.

        Raises:
            UnknownMemberId: it is no member.
        """
        if member_id not in group.members:
            raise UnknownMemberId(f"group {group.name!r} has no member {member_id}", member_id=member_id)
        group.sessions.connected(member_id)

    def disconnected(self, group: Group, member_id: str, now_ms: int) -> None:
        """Note that a stream of the member ended; of somebody who is no member any more that means nothing.

        With its last stream a dynamic member has the grace time left; a static one has its session, but another
        process may take its place at once.
        """
        member = group.members.get(member_id)
        if member is not None:
            grace_ms = None if member.instance_id is not None else self.settings.disconnect_grace_ms
            group.sessions.disconnected(member_id, now_ms=now_ms, grace_ms=grace_ms)

    def lost(self, group: Group, member_id: str, now_ms: int) -> None:
        """As `disconnected`, of a member that holds no stream: the connection of its heartbeats ended.

        It may come back only when the next one is due, and so it has the session of a member that asks for none.
        """
        member = group.members.get(member_id)
        if member is not None:
            grace_ms = None if member.instance_id is not None else self.settings.session_timeout_ms
            group.sessions.lose(member_id, now_ms=now_ms, grace_ms=grace_ms)

    def expire(self, group: Group, now_ms: int, wall_ms: int) -> Result[GroupStateRecord, None]:
        """Evict members whose time is over, and end rounds of joining."""
        context = self._context(now_ms, wall_ms)
        if group.members or group.must_look_at_topics:
            return members.expire(group, context)
        return classic.expire(group, context)

    # -- members of Kafka's classic protocol -------------------------------------------------------------------------

    def join(
        self, group: Group, request: JoinGroup, now_ms: int, wall_ms: int, *, is_newcomer: bool
    ) -> Result[GroupStateRecord, JoinResult | MemberIdRequired | None]:
        """Take part in the next generation.

        Raises:
            LogClusterError: as `classic_joining.join` does.
        """
        self._check_pool(group, request, request.principal)
        return classic_joining.join(group, request, self._context(now_ms, wall_ms), is_newcomer=is_newcomer)

    def join_outcome(self, group: Group, request: JoinGroup) -> Result[GroupStateRecord, JoinResult | None]:
        """What has come of a `join` that had to wait; None: it has to wait on.

        Raises:
            UnknownMemberId, FencedInstanceId: the membership is over.
        """
        return classic_joining.outcome(group, request.member_id, request.instance_id)

    def sync(
        self, group: Group, request: SyncGroup, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, SyncResult | None]:
        """Take or give the assignment; None: it is not there yet.

        Raises:
            LogClusterError: as `classic.sync` does.
        """
        self._check_pool(group, request)
        return classic.sync(group, request, self._context(now_ms, wall_ms))

    def withdraw(
        self, group: Group, request: JoinGroup | SyncGroup, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, None]:
        """Nobody waits for the answer to a request any more."""
        context = self._context(now_ms, wall_ms)
        if isinstance(request, JoinGroup):
            return classic_joining.withdraw(group, request, context)
        return classic.withdraw(group, request, context)

    def classic_heartbeat(
        self, group: Group, request: ClassicHeartbeat, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, RebalanceInProgress | None]:
        """Hear a member; the response is what it has to be told.

        Raises:
            UnknownMemberId, FencedInstanceId, IllegalGeneration: its membership is over.
        """
        return classic.heartbeat(group, request, self._context(now_ms, wall_ms))

    def leave(
        self, group: Group, request: LeaveGroup, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, LeaveResult]:
        """Let classic members go."""
        return classic.leave(group, request, self._context(now_ms, wall_ms))

    # -- topics and offsets --------------------------------------------------------------------------------------------

    def on_metadata_changed(self, group: Group, now_ms: int, wall_ms: int) -> Result[GroupStateRecord, None]:
        """Topics or partitions have changed: make a new target if the group reads any of them."""
        return members.look_at_topics(group, self._context(now_ms, wall_ms))

    def commit(
        self, group: Group, request: CommitOffsets, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, CommitResult]:
        """Keep offsets, or hold them back for a transaction.

        Raises:
            LogClusterError: as `offsets.commit` does.
        """
        self._check_pool(group, request)
        return offsets.commit(group, request, self._context(now_ms, wall_ms))

    def is_part_of(self, group: Group, transaction: TransactionIdentity) -> bool:
        """Whether the transaction's coordinator is known to have added the group to it."""
        return pending.is_part_of(group, transaction)

    def end_transaction(
        self, group: Group, transaction: TransactionIdentity, outcome: Outcome, wall_ms: int
    ) -> Result[GroupStateRecord, int]:
        """Commit or forget what is held back for a transaction; says of how many partitions. May be repeated."""
        return pending.end_transaction(group, transaction, outcome, wall_ms)

    def fetch(self, group: Group, request: FetchOffsets) -> Result[GroupStateRecord, tuple[FetchedOffset, ...]]:
        """Read committed offsets; of a group that does not exist there are none.

        Raises:
            LogClusterError: as `offsets.fetch` does.
        """
        return offsets.fetch(group, request, self._topics())

    def prepare_starts(
        self,
        group: Group,
        partitions: Iterable[TopicIdPartition],
        start: Start,
        now_ms: int,
        wall_ms: int,
        *,
        connected_ms: int = 0,
    ) -> Result[GroupStateRecord, starts.Wanted]:
        """Start the added partitions. The response says what to look up for `store_starts`."""
        return starts.prepare(group, partitions, start, self._context(now_ms, wall_ms), connected_ms)

    def store_starts(
        self, group: Group, found: Mapping[TopicIdPartition, starts.Bounds], start: Start, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, None]:
        """Store the starts that follow from the partitions' logs."""
        return starts.store(group, found, start, self._context(now_ms, wall_ms))

    def delete_offsets(
        self, group: Group, request: DeleteOffsets, now_ms: int, wall_ms: int
    ) -> Result[GroupStateRecord, CommitResult]:
        """Forget offsets.

        Raises:
            GroupIdNotFound: there is no such group.
        """
        return offsets.delete_offsets(group, request, self._context(now_ms, wall_ms))

    def offsets_to_expire(self, group: Group, wall_ms: int) -> Result[GroupStateRecord, int]:
        """Forget offsets whose time is over, and with the last one the group; the response says how many offsets go.

        For a sweep over all groups, at rest or not.
        """
        return offsets.sweep(group, self._context(0, wall_ms))

    def delete(self, group: Group) -> Result[GroupStateRecord, None]:
        """Forget a group without members.

        Raises:
            GroupIdNotFound: there is no such group.
            NonEmptyGroup: it has members.
        """
        return admin.delete(group)

    def describe(self, group: Group, now_ms: int) -> Result[GroupStateRecord, GroupDescription]:
        """Show a group.

        Raises:
            GroupIdNotFound: there is no such group.
        """
        return admin.describe(group, now_ms=now_ms)

    def listing(self, group: Group) -> GroupListing | None:
        """The group in a list; None: it does not exist."""
        return admin.listing(group)

    def events(self, group: Group, after_sequence: int, count_max: int) -> Result[GroupStateRecord, GroupEvents]:
        """What happened in a group.

        Raises:
            GroupIdNotFound: there is no such group.
            InvalidRequest: the count is negative.
        """
        return admin.read_events(group, after_sequence=after_sequence, count_max=count_max)
