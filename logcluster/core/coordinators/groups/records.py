"""The records of a group's state, as plain values with one per key. `value=None` removes the key.

Partitions are identified by topic ID, so a topic that is recreated with the same name is a different one. Names are
included for display and for responses.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from logcluster.model.ids import TopicId, TopicIdPartition

MemberState = Literal["stable", "revoking", "waiting"]
"""stable: has its target. revoking: must give partitions up. waiting: others have not given up its new ones yet."""
EventKind = Literal[
    "joined",
    "left",
    "evicted",
    "replaced",
    "subscribed",
    "topics-changed",
    "rebalanced",
    "settled",
    "reset",
    "expired",
]
MEMBER_STATES: Final[tuple[MemberState, ...]] = ("stable", "revoking", "waiting")


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicSize:
    """A topic and its size at the time of an assignment."""

    topic: str
    topic_id: TopicId
    partitions: int


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownTopic:
    """A topic as a group last saw it; see `starts`. A missing one has an empty ID.

    Args:
        subscribed_ms: when the group subscribed to it, or 0 if it has not.
        unseen_ms: if it has no records from before this time, a Kafka client may have awaited it by a pattern.
    """

    topic_id: TopicId
    partitions: int
    subscribed_ms: int = 0
    unseen_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownTopics:
    """What a group subscribes to or has offsets in. A group without members keeps its last subscription.

    Args:
        first_joined_ms: when the group got its first member, or 0 if it has had none.
    """

    by_name: Mapping[str, KnownTopic] = field(default_factory=dict)
    regexes: tuple[str, ...] = ()
    first_joined_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Generation:
    """The result of the last rebalance of a classic group. Its number is the group epoch.

    Args:
        protocol_type: retained when the last member leaves.
        leader_id: the member that computes the assignment; empty without members.
        reason: a human-readable reason for the rebalance.
        is_over: the members must rejoin, even if the coordinator changes.
    """

    protocol_type: str
    protocol: str = ""
    leader_id: str = ""
    reason: str = ""
    is_over: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupValue:
    """The state of the group as a whole.

    Args:
        group_epoch: grows whenever members, subscriptions or topics change.
        assignor: the group's assignor. Members may request another one.
        assignment_epoch: the group epoch for which the target assignment, or the classic leader's, was computed.
        empty_since_ms: a wall-clock time; None while there are members.
        topics: the topics for which the target assignment was computed, by topic ID; see also `classic_topics`.
        generation: set for a classic group; None with server-side assignment.
        known_topics: None if they have not been recorded yet.
    """

    group_epoch: int = 0
    assignor: str = "uniform"
    assignment_epoch: int = 0
    empty_since_ms: int | None = None
    next_event_sequence: int = 1
    topics: Mapping[TopicId, TopicSize] = field(default_factory=dict)
    generation: Generation | None = None
    known_topics: KnownTopics | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberValue:
    """The settings that a member sent when it joined or last changed them. Times are in milliseconds."""

    instance_id: str | None
    rack_id: str
    client_id: str
    client_host: str
    topics: tuple[str, ...]
    topic_regex: str | None
    assignor: str
    """Empty: the group's."""
    session_timeout_ms: int
    rebalance_timeout_ms: int
    joined_ms: int
    """Wall clock."""
    principal: str = ""
    """With `roles` and the host: whose rights say what the member may read; empty: nobody who is known."""
    roles: tuple[str, ...] = ()
    process: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassicMemberValue:
    """The settings that a classic member sent when it joined, and the assignment from its leader.

    Args:
        protocols: names with the member's metadata, in its order of preference.
        assignment: valid once it was computed for this generation; see `GroupValue.assignment_epoch`.
        joined_ms: a wall-clock time.
    """

    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    joined_ms: int
    assignment: bytes = b""
    principal: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetValue:
    """A member's target assignment, with topic names by ID."""

    partitions: frozenset[TopicIdPartition]
    topic_names: Mapping[TopicId, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class CurrentValue:
    """A member's current assignment, as agreed between the member and the coordinator.

    Args:
        member_epoch: the epoch in the last response to the member.
        previous_member_epoch: the epoch before that, which a member still has if the response was lost.
        assigned: partitions that it may read, each with the member epoch in which it was assigned.
        revoking: partitions that it must release and still owns.
        is_away: it is a static member that has left temporarily.
        version: grows with every change, so that a heartbeat can state which version its sender has seen.
    """

    member_epoch: int
    previous_member_epoch: int
    state: MemberState
    assigned: Mapping[TopicIdPartition, int]
    revoking: Mapping[TopicIdPartition, int]
    topic_names: Mapping[TopicId, str]
    is_away: bool = False
    version: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class OffsetValue:
    """A committed offset, which is the next one to read. `commit_time_ms` is a wall-clock time."""

    offset: int
    leader_epoch: int | None
    metadata: str
    commit_time_ms: int
    topic: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingOffsetValue:
    """An offset that is committed only if its transaction commits. The producer ID is in the key."""

    producer_epoch: int
    transactional_id: str
    offset: OffsetValue
    number: int = 0
    """See `TransactionIdentity`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventValue:
    """An entry in the group's history; see GroupEvent in groups.proto."""

    time_ms: int
    kind: EventKind
    group_epoch: int
    reason: str
    member_id: str = ""
    instance_id: str = ""
    client_host: str = ""
    partition_counts: Mapping[str, int] = field(default_factory=dict)
    moved: int = 0
    process: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupRecord:
    group: str
    value: GroupValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberRecord:
    group: str
    member_id: str
    value: MemberValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassicMemberRecord:
    group: str
    member_id: str
    value: ClassicMemberValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetRecord:
    group: str
    member_id: str
    value: TargetValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class CurrentRecord:
    group: str
    member_id: str
    value: CurrentValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class OffsetRecord:
    group: str
    partition: TopicIdPartition
    value: OffsetValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingOffsetRecord:
    group: str
    producer_id: int
    partition: TopicIdPartition
    value: PendingOffsetValue | None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventRecord:
    group: str
    sequence: int
    value: EventValue | None


GroupStateRecord = (
    GroupRecord
    | MemberRecord
    | ClassicMemberRecord
    | TargetRecord
    | CurrentRecord
    | OffsetRecord
    | PendingOffsetRecord
    | EventRecord
)
