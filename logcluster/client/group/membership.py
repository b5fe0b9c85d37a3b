"""The state of a group membership, and the content of the next heartbeat. Pure: no clock and no I/O.

    joining --response--> member --UnknownMemberId, FencedMemberEpoch--> joining (all partitions are lost)

The coordinator's response lists the partitions that the member may have. `owned` changes only after the consumer has
given up or taken on partitions. Until then, heartbeats continue unchanged, so a slow application loses nothing. A
response to a heartbeat of an earlier membership is ignored. Source: KIP-848, docs/protocol/groups.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from logcluster.model.errors import FencedMemberEpoch, LogClusterError, UnknownMemberId
from logcluster.model.limits import REBALANCE_TIMEOUT_MS_DEFAULT, REBALANCE_TIMEOUT_MS_MAX
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
LEAVE_FOR_A_WHILE_EPOCH: Final = -2


class AssignedPartition(NamedTuple):
    """A partition identified by topic id, so that a recreated topic is a different one."""

    topic: str
    topic_id: bytes
    partition: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberOptions:
    """The membership options.

    See `Client.consumer`. Times are in milliseconds, and 0 means the coordinator's default.
    """

    group: str
    topics: tuple[str, ...]
    pattern: str | None = None
    instance_id: str | None = None
    assignor: str = ""
    session_timeout_ms: int = 0
    rebalance_timeout_ms: int = 0
    client_id: str = ""
    rack_id: str = ""
    process: str = ""


class Membership:
    """The state of one member.

    Args:
        new_id: returns a unique member id.

    Attributes:
        member_epoch: 0 while it is not a member.
        may_have: the coordinator's latest assignment.
        owned: the partitions that the consumer reads, is about to read, or has not finished with.
        rebalance_timeout_ms: how long the coordinator waits for the release of a partition.
    """

    def __init__(self, options: MemberOptions, new_id: Callable[[], str]) -> None:
        self.options = options
        self.member_id = new_id()
        self.member_epoch = JOIN_EPOCH
        self.may_have: frozenset[AssignedPartition] = frozenset()
        self.owned: frozenset[AssignedPartition] = frozenset()
        self.is_settled = False
        self.heartbeat_interval_ms = 1_000
        self.rebalance_timeout_ms = options.rebalance_timeout_ms or REBALANCE_TIMEOUT_MS_DEFAULT
        self._needed_timeout_ms = 0
        self._new_id = new_id
        self._reported: frozenset[AssignedPartition] | None = None
        self._assignment_version = 0

    @property
    def is_member(self) -> bool:
        """Has the coordinator answered, and not taken it back?"""
        return self.member_epoch > JOIN_EPOCH

    @property
    def has_news(self) -> bool:
        """Does the member have something to say that need not wait for the next heartbeat's time?"""
        return not self.is_member or self._reported != self.owned or self._needs_more_time

    @property
    def _needs_more_time(self) -> bool:
        return self._needed_timeout_ms > self.rebalance_timeout_ms

    # -- what to say ---------------------------------------------------------------------------------------------

    def next_heartbeat(self, *, processing_since_ms: int = 0) -> pb.HeartbeatRequest:
        """The heartbeat to send now; its answer goes to `answered`, its failure to `refused` or `unanswered`."""
        options = self.options
        request = pb.HeartbeatRequest(
            group=options.group,
            member_id=self.member_id,
            member_epoch=self.member_epoch,
            instance_id=options.instance_id or "",
            rack_id=options.rack_id,
            client_id=options.client_id,
            processing_since_ms=processing_since_ms,
        )
        if not self.is_member:
            request.subscription.topics.extend(options.topics)
            request.subscription.topic_regex = options.pattern or ""
            request.owned.SetInParent()
            request.assignor = options.assignor
            request.session_timeout_ms = options.session_timeout_ms
            request.rebalance_timeout_ms = options.rebalance_timeout_ms
            request.process = options.process
            return request
        if self._needs_more_time:
            request.rebalance_timeout_ms = self._needed_timeout_ms
        request.assignment_version = self._assignment_version
        if self._reported != self.owned:
            request.owned.CopyFrom(to_assignment(self.owned))
        return request

    def leaving(self) -> pb.HeartbeatRequest:
        """The last heartbeat; a static member keeps its partitions for its session."""
        epoch = LEAVE_EPOCH if self.options.instance_id is None else LEAVE_FOR_A_WHILE_EPOCH
        return pb.HeartbeatRequest(
            group=self.options.group,
            member_id=self.member_id,
            member_epoch=epoch,
            instance_id=self.options.instance_id or "",
        )

    # -- what is heard -------------------------------------------------------------------------------------------

    def answered(self, request: pb.HeartbeatRequest, response: pb.HeartbeatResponse) -> bool:
        """The coordinator has answered; returns whether what the member may have is another set than before.

        An answer to what an earlier life of this member said is ignored.
        """
        if request.member_id != self.member_id or request.member_epoch != self.member_epoch:
            return False
        self.member_epoch = response.member_epoch
        self.heartbeat_interval_ms = max(1, response.heartbeat_interval_ms)
        # A coordinator before 0.15 does not report the timeout.
        self.rebalance_timeout_ms = (
            response.rebalance_timeout_ms or request.rebalance_timeout_ms or self.rebalance_timeout_ms
        )
        self.is_settled = response.is_settled
        self._assignment_version = response.assignment_version
        if request.HasField("owned"):
            self._reported = from_assignment(request.owned)
        if not response.HasField("assignment"):
            return False
        may_have = from_assignment(response.assignment)
        has_changed = may_have != self.may_have
        self.may_have = may_have
        return has_changed

    def refused(self, request: pb.HeartbeatRequest, error: LogClusterError) -> frozenset[AssignedPartition] | None:
        """The coordinator has refused; returns what is lost by that, None when the membership goes on."""
        if request.member_id != self.member_id or not isinstance(error, UnknownMemberId | FencedMemberEpoch):
            return None
        return self.lose(is_forgotten=isinstance(error, UnknownMemberId))

    def lose(self, *, is_forgotten: bool) -> frozenset[AssignedPartition]:
        """The membership is over: everything is lost, and the member has to join again.

        Args:
            is_forgotten: the coordinator does not know the member, which joins as another one.
        """
        lost = self.owned
        if is_forgotten:
            self.member_id = self._new_id()
        self.member_epoch = JOIN_EPOCH
        self.may_have = self.owned = frozenset()
        self._reported = None
        self.rebalance_timeout_ms = self.options.rebalance_timeout_ms or REBALANCE_TIMEOUT_MS_DEFAULT
        self.is_settled = False
        return lost

    # -- what the consumer has done --------------------------------------------------------------------------------

    @property
    def to_revoke(self) -> list[AssignedPartition]:
        """What the consumer reads and may not any more, in order."""
        return sorted(self.owned - self.may_have)

    @property
    def to_assign(self) -> list[AssignedPartition]:
        """What the consumer may read and does not yet, in order."""
        return sorted(self.may_have - self.owned)

    def note_slowest(self, duration_ms: int) -> None:
        """Raise the rebalance timeout to twice the duration of finished work, also in later memberships.

        Otherwise, slow members evict each other forever: each one that rejoins starts the next rebalance. Unfinished
        work must not count, because it may hang. Send a heartbeat if `has_news` is then true.
        """
        self._needed_timeout_ms = max(self._needed_timeout_ms, min(2 * duration_ms, REBALANCE_TIMEOUT_MS_MAX))

    def revoked(self, partitions: Iterable[AssignedPartition]) -> None:
        """The consumer reads these no more, and has committed what it did."""
        self.owned -= frozenset(partitions)

    def assigned(self, partitions: Iterable[AssignedPartition]) -> None:
        """The consumer reads these from now on, or as soon as it knows where to begin."""
        self.owned |= frozenset(partitions)


def to_assignment(partitions: Iterable[AssignedPartition]) -> pb.Assignment:
    """Write partitions by topic, in order."""
    topics: dict[bytes, pb.TopicPartitions] = {}
    for item in sorted(partitions):
        if item.topic_id not in topics:
            topics[item.topic_id] = pb.TopicPartitions(topic=item.topic, topic_id=item.topic_id)
        topics[item.topic_id].partitions.append(item.partition)
    return pb.Assignment(topics=list(topics.values()))


def from_assignment(message: pb.Assignment) -> frozenset[AssignedPartition]:
    """Read partitions."""
    return frozenset(
        AssignedPartition(topic.topic, topic.topic_id, partition)
        for topic in message.topics
        for partition in topic.partitions
    )
