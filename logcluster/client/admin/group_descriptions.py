"""The result types of `GroupAdmin`, and their conversion from protobuf. Times are by the coordinator's clock."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

from logcluster.client.records import Timestamp
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.wire.gen.logcluster.v1 import groups_pb2
from logcluster.wire.status import error_from_detail


class Shift(int):
    """A relative target for `GroupAdmin.reset`: `Shift(10)` skips 10 records, and `Shift(-10)` goes back 10."""


class LastRecords(int):
    """A target for `GroupAdmin.reset`: `LastRecords(5)` selects the last 5 records of each partition."""


ResetPoint = Literal["beginning", "end", "earliest", "latest"] | int | Timestamp | datetime | Shift | LastRecords
"""The target of a reset: an end of the log, an offset, a time, a relative shift or the last records."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupListing:
    """A summary of a consumer group."""

    group: str
    """The group name."""
    state: str
    """One of `"empty"`, `"assigning"`, `"reconciling"` (a member has not reached its target) and `"stable"`."""
    member_count: int
    """The number of members."""
    group_epoch: int
    """The group epoch, which increases with every change of members, subscriptions or topics."""
    coordinator_id: int
    """The broker id of the coordinator."""
    kind: str = "consumer"
    """The group protocol: `"consumer"` if the coordinator assigns partitions, `"classic"` if the members do."""
    protocol_type: str = "consumer"
    """The protocol type that the members of a classic group declare."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommittedOffset:
    """The committed offset of a group in one partition."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    topic_id: bytes
    """The id of the topic at the time of the commit. It differs from the current id if the topic was recreated."""
    offset: int
    """The next offset to read."""
    leader_epoch: int | None
    """The leader epoch that was committed with the offset, if any."""
    metadata: str
    """The string that was committed with the offset."""
    commit_time_ms: int
    """The time of the commit, in milliseconds since 1970."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFacts:
    """A member of a consumer group."""

    member_id: str
    """The member id."""
    instance_id: str | None
    """The instance id of a static member, otherwise `None`."""
    client_id: str
    """The client id."""
    client_host: str
    """The address of the client."""
    rack_id: str
    """The rack that the member reported, if any."""
    member_epoch: int
    """The member epoch."""
    state: str
    """One of `"stable"`, `"revoking"` (must give up partitions) and `"waiting"` (for other members' partitions)."""
    topics: tuple[str, ...]
    """The topics that the member subscribes to by name."""
    topic_regex: str | None
    """The subscription pattern, if any."""
    assignment: tuple[TopicPartition, ...]
    """The partitions that the member owns, including those that it has yet to give up, in sorted order."""
    target: tuple[TopicPartition, ...]
    """The partitions that the member will own after the rebalance, in sorted order."""
    joined_ms: int
    """When the member joined, in milliseconds since 1970."""
    silent_ms: int
    """Milliseconds since the last heartbeat."""
    is_connected: bool
    """Whether the member holds an open connection to the coordinator."""
    processing_since_ms: int | None
    """When a slow application received its current records, in milliseconds since 1970; otherwise `None`."""
    is_lost: bool = False
    """Whether the member's connection was lost and it has been silent since. Never true for Kafka clients."""
    protocol_metadata: bytes = b""
    """The join metadata of a classic member, if it is not a consumer subscription."""
    protocol_assignment: bytes = b""
    """The assignment of a classic member, if it is not a consumer assignment."""
    process: str = ""
    """The process of the member, as `HOST:PID`. Empty for a Kafka client."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupFacts:
    """The description of a consumer group."""

    group: str
    """The group name."""
    state: str
    """One of `"empty"`, `"assigning"`, `"reconciling"` (a member has not reached its target) and `"stable"`."""
    group_epoch: int
    """The group epoch, which increases with every change of members, subscriptions or topics."""
    assignment_epoch: int
    """The group epoch for which the target assignment was computed."""
    assignor: str
    """The name of the partition assignor."""
    coordinator_id: int
    """The broker id of the coordinator."""
    members: tuple[MemberFacts, ...]
    """The members."""
    offsets: tuple[CommittedOffset, ...]
    """The committed offsets."""
    kind: str = "consumer"
    """The group protocol: `"consumer"` if the coordinator assigns partitions, `"classic"` if the members do."""
    protocol_type: str = "consumer"
    """The protocol type that the members of a classic group declare."""
    hidden_topic_count: int = 0
    """The number of topics omitted because the caller is not authorized to describe them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupEvent:
    """An event in the history of a consumer group."""

    sequence: int
    """The sequence number within the group. It continues across changes of coordinator."""
    time_ms: int
    """The time of the event, in milliseconds since 1970."""
    kind: str
    """The type of the event.

    One of `"joined"`, `"left"`, `"evicted"`, `"replaced"`, `"subscribed"`, `"topics-changed"`, `"rebalanced"`,
    `"settled"`, `"reset"` and `"expired"`.
    """
    group_epoch: int
    """The group epoch at the time of the event."""
    reason: str
    """An explanation for people."""
    member_id: str | None
    """The member that the event concerns, if any."""
    instance_id: str | None
    """The instance id of that member, if it is static."""
    client_host: str | None
    """The address of that member, if any."""
    partition_counts: Mapping[str, int]
    """For a rebalance, the number of target partitions of each member."""
    moved: int
    """For a rebalance, the number of partitions that move to another member."""
    process: str = ""
    """The process of the member, as in `MemberFacts`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OffsetChange:
    """The effect of `GroupAdmin.reset` on one partition."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    before: int | None
    """The committed offset before the reset, or `None` if there was none."""
    after: int
    """The committed offset after the reset."""
    is_clamped: bool = False
    """Whether the requested offset was outside the log, so that `after` is the nearest valid offset."""
    log_start_offset: int | None = field(default=None, compare=False)
    """The first offset of the log when the change was planned."""
    end_offset: int | None = field(default=None, compare=False)
    """The end offset of the log when the change was planned."""
    topic_id: bytes = field(default=b"", compare=False, repr=False)
    """The id of the topic for which the change was planned."""


Item = (
    groups_pb2.GroupDescription
    | groups_pb2.DeleteGroupResult
    | groups_pb2.OffsetCommitResult
    | groups_pb2.CommittedOffset
)
"""An item of an answer, which may carry an error of its own."""


def detail_error(result: Item) -> LogClusterError | None:
    """The error that an item of an answer carries, if any."""
    return error_from_detail(result.error) if result.HasField("error") and result.error.code else None


def group_listing(broker_id: int, listing: groups_pb2.GroupListing) -> GroupListing:
    """Read one group of a list off the wire."""
    return GroupListing(
        group=listing.group,
        state=listing.state,
        member_count=listing.member_count,
        group_epoch=listing.group_epoch,
        coordinator_id=broker_id,
        kind=listing.kind,
        protocol_type=listing.protocol_type,
    )


def group_facts(description: groups_pb2.GroupDescription) -> GroupFacts:
    """Read a group off the wire."""
    return GroupFacts(
        group=description.group,
        state=description.state,
        group_epoch=description.group_epoch,
        assignment_epoch=description.assignment_epoch,
        assignor=description.assignor,
        coordinator_id=description.coordinator_id,
        members=tuple(_member_facts(member) for member in description.members),
        offsets=committed_offsets(description.offsets),
        kind=description.kind,
        protocol_type=description.protocol_type,
        hidden_topic_count=description.hidden_topic_count,
    )


def _member_facts(member: groups_pb2.MemberDescription) -> MemberFacts:
    return MemberFacts(
        member_id=member.member_id,
        instance_id=member.instance_id or None,
        client_id=member.client_id,
        client_host=member.client_host,
        rack_id=member.rack_id,
        member_epoch=member.member_epoch,
        state=member.state,
        topics=tuple(member.subscription.topics),
        topic_regex=member.subscription.topic_regex or None,
        assignment=_partitions(member.assignment),
        target=_partitions(member.target),
        joined_ms=member.joined_ms,
        silent_ms=member.silent_ms,
        is_connected=member.is_connected,
        processing_since_ms=member.processing_since_ms or None,
        is_lost=member.is_lost,
        protocol_metadata=member.protocol_metadata,
        protocol_assignment=member.protocol_assignment,
        process=member.process,
    )


def _partitions(assignment: groups_pb2.Assignment) -> tuple[TopicPartition, ...]:
    return tuple(
        sorted(TopicPartition(topic.topic, partition) for topic in assignment.topics for partition in topic.partitions)
    )


def committed_offsets(offsets: Iterable[groups_pb2.CommittedOffset]) -> tuple[CommittedOffset, ...]:
    """Read committed offsets off the wire, by topic and partition; partitions without one are left out.

    Raises:
        LogClusterError: the first error of a partition.
    """
    found = []
    for item in offsets:
        error = detail_error(item)
        if error is not None:
            raise error
        if not item.HasField("offset"):
            continue
        found.append(
            CommittedOffset(
                topic=item.topic,
                partition=item.partition,
                topic_id=item.topic_id,
                offset=item.offset,
                leader_epoch=item.leader_epoch if item.HasField("leader_epoch") else None,
                metadata=item.metadata,
                commit_time_ms=item.commit_time_ms,
            )
        )
    return tuple(sorted(found, key=lambda offset: (offset.topic, offset.partition)))


def group_event(event: groups_pb2.GroupEvent) -> GroupEvent:
    """Read an event off the wire."""
    return GroupEvent(
        sequence=event.sequence,
        time_ms=event.time_ms,
        kind=event.kind,
        group_epoch=event.group_epoch,
        reason=event.reason,
        member_id=event.member_id or None,
        instance_id=event.instance_id or None,
        client_host=event.client_host or None,
        process=event.process,
        partition_counts=dict(event.partition_counts),
        moved=event.moved,
    )
