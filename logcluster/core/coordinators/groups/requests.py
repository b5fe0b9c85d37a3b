"""The requests and responses of the group coordinator, as plain values.

An error of one partition is part of that partition's result. An error of the whole request is raised by its handler.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, Protocol

from logcluster.core.coordinators.groups.classic_requests import ClassicDescription, ClassicState
from logcluster.core.coordinators.groups.records import EventValue, MemberState, MemberValue, OffsetValue
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import OFFSETS_RETENTION_MS_DEFAULT
from logcluster.model.transactions import TransactionIdentity

JOIN_EPOCH: Final = 0
FORWARDED: Final = -1
"""The sequence of an unnumbered commit that a former coordinator passes on, perhaps after a long pause."""
LEAVE_EPOCH: Final = -1
LEAVE_FOR_A_WHILE_EPOCH: Final = -2
NO_MEMBER_EPOCH: Final = -1
"""Of a commit by somebody who is no member."""
GroupState = Literal["empty", "assigning", "reconciling", "stable"]
GroupKind = Literal["consumer", "classic"]
"""consumer: the coordinator assigns partitions (KIP-848); classic: the members do, as Kafka's older clients."""
Start = Literal["latest", "unknown"]
"""Where a consumer starts without an offset. Kafka clients do not say."""


class Topics(Protocol):
    """A group coordinator's snapshot of the cluster's topics."""

    def size(self, name: str) -> tuple[TopicId, int] | None:
        """Topic id and number of partitions; None: there is no such topic."""
        ...

    def name(self, topic_id: TopicId) -> str | None:
        """The topic's name; None: there is no such topic (any more)."""
        ...

    def matching(self, regex: str) -> Sequence[str]:
        """Names that the expression matches whole, sorted; internal topics never match.

        Raises:
            InvalidRegularExpression: it cannot be used; says why.
        """
        ...

    def is_copy(self, topic_id: TopicId) -> bool:
        """Whether a restore or a standby is filling the topic. It then brings its own offsets."""
        ...

    def partition_racks(self, topic_id: TopicId, partition: int) -> frozenset[str]:
        """Racks in which the partition has a replica; empty when unknown."""
        ...

    def reader(self, member: MemberValue) -> Hashable:
        """Who the member is, as far as its rights go: members with equal ones may read the same."""
        ...

    def may_read(self, reader: Hashable, name: str) -> bool:
        """Whether who `reader` says may read the topic."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscription:
    """A member's subscription: topic names, a regular expression, or both."""

    topics: tuple[str, ...] = ()
    topic_regex: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionChange:
    """A subscription as Kafka clients send it: None means unchanged, and the result may be empty."""

    topics: tuple[str, ...] | None = None
    topic_regex: str | None = None
    """Empty: none any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """See HeartbeatRequest in groups.proto; absent is None, 0 is "the default" for both timeouts."""

    group: str
    member_id: str
    member_epoch: int
    instance_id: str | None = None
    rack_id: str = ""
    client_id: str = ""
    client_host: str = ""
    principal: str = ""
    """With `roles` and the host: whose rights say what the member may read; empty: nobody who is known."""
    roles: tuple[str, ...] = ()
    subscription: Subscription | SubscriptionChange | None = None
    owned: frozenset[TopicIdPartition] | None = None
    assignor: str = ""
    session_timeout_ms: int = 0
    rebalance_timeout_ms: int = 0
    processing_since_ms: int = 0
    assignment_version: int | None = None
    process: str = ""
    replace_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatResult:
    """See HeartbeatResponse; `assignment` None is "unchanged"."""

    member_epoch: int
    heartbeat_interval_ms: int
    session_timeout_ms: int
    group_epoch: int
    is_settled: bool
    assignment_version: int = 0
    rebalance_timeout_ms: int = 0
    assignment: frozenset[TopicIdPartition] | None = None
    topic_names: Mapping[TopicId, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitItem:
    """One offset to commit. `end_offset` is the known end of its log, or None if that could not be determined."""

    topic: str
    topic_id: TopicId | None
    partition: int
    offset: int
    leader_epoch: int | None = None
    metadata: str = ""
    end_offset: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitOffsets:
    """An offset commit. `member_id` is None for a tool or a consumer outside the group."""

    group: str
    member_id: str | None
    member_epoch: int
    items: tuple[CommitItem, ...]
    instance_id: str | None = None
    """Of a static member of a classic group, whose `member_epoch` is the generation."""
    allow_out_of_range: bool = False
    allow_negative: bool = False
    """Accept negative offsets, with which Kafka clients reset their position."""
    advance_only: bool = False
    """Ignore offsets below the committed ones. In a transaction, refuse them, and equal ones too."""
    successor_instance_id: str = ""
    """See CommitOffsetsRequest in groups.proto."""
    reason: str = ""
    """For the event log, when this is a reset by an operator; empty for an ordinary commit."""
    sequence: int = 0
    """Of a member's commit: the same for a repetition, more for every later one; 0 is not checked.

    See also `FORWARDED`.
    """
    transaction: TransactionIdentity | None = None
    """The offsets are held back until it ends."""
    is_announced: bool = False
    """Its producer has told its coordinator of the group before."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitResult:
    """The result for each item, in order. None means that it was committed."""

    errors: tuple[LogClusterError | None, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchOffsets:
    """A request for committed offsets: of all partitions if `partitions` is None, and unchecked if `member_id` is None.

    With `require_stable`, each offset that an open transaction may change is replaced by an error. With `start`, the
    coordinator first stores the starts of the named partitions that have no offset; see `starts`. `connected_ms` is
    the age of a Kafka client's connection.
    """

    group: str
    partitions: tuple[tuple[str, TopicId | None, int], ...] | None
    member_id: str | None = None
    member_epoch: int = NO_MEMBER_EPOCH
    require_stable: bool = False
    start: Start | None = None
    connected_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchedOffset:
    """One partition's committed offset, if it has one, or an error."""

    topic: str
    topic_id: TopicId | None
    partition: int
    value: OffsetValue | None
    error: LogClusterError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteOffsets:
    """A request to delete offsets. It fails for each partition that a member subscribes to."""

    group: str
    partitions: tuple[tuple[str, TopicId | None, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberDescription:
    """The description of a member."""

    member_id: str
    value: MemberValue
    member_epoch: int
    state: MemberState
    assigned: frozenset[TopicIdPartition]
    target: frozenset[TopicIdPartition]
    silent_ms: int
    is_connected: bool
    processing_since_ms: int
    is_lost: bool = False
    """Its connection was lost, and nothing has been heard of it since; Kafka's clients hold none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupDescription:
    """The description of a group."""

    group: str
    state: GroupState
    group_epoch: int
    assignment_epoch: int
    assignor: str
    members: tuple[MemberDescription, ...]
    offsets: tuple[FetchedOffset, ...]
    topic_names: Mapping[TopicId, str]
    kind: GroupKind = "consumer"
    classic: ClassicDescription | None = None
    """Of a classic group; the members are there."""
    hidden_topic_count: int = 0
    """Topics that were left out because the caller may not describe them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupListing:
    """A group in a list."""

    group: str
    state: GroupState
    member_count: int
    group_epoch: int
    kind: GroupKind = "consumer"
    protocol_type: str = "consumer"
    classic_state: ClassicState | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupEvents:
    """Events with their sequence numbers, oldest first."""

    events: tuple[tuple[int, EventValue], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    """The settings of the group coordinator. Times are in milliseconds."""

    session_timeout_ms: int = 10_000
    session_timeout_ms_min: int = 1_000
    session_timeout_ms_max: int = 300_000
    heartbeat_interval_ms: int = 2_000
    rebalance_timeout_ms: int = 60_000
    disconnect_grace_ms: int = 500
    """A member whose connection was lost, and that says nothing for so long, is evicted; static members are not."""
    members_max: int = 1_000
    offset_metadata_bytes_max: int = 4_096
    offsets_retention_ms: int = OFFSETS_RETENTION_MS_DEFAULT
    """Of offsets in topics that no member subscribes to."""
    initial_rebalance_delay_ms: int = 500
    """A classic group without members waits so long for more of them after each one that joins."""
    events_max: int = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The inputs of one decision, with a snapshot of the topics.

    Args:
        now_ms: monotonic time, for deadlines.
        wall_ms: wall-clock time, for display and for the age of offsets.
    """

    settings: GroupSettings
    topics: Topics
    now_ms: int
    wall_ms: int
