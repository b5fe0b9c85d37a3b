"""Committed offsets: commit, fetch, delete and expire.

A member may commit a partition that it owns or is revoking. Its epoch must lie between the epoch in which it received
the partition and its current one (KIP-1251). An epoch that grows while a commit is in flight therefore causes no
rejection. A member that lost a partition cannot commit what it read before, even if it has the partition again.

A caller without a member ID, or with a negative epoch, may commit only while the group has no members. An error applies
to one partition, and the other partitions of the request are committed.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from logcluster.core.coordinators.groups.classic import check_committer, heard_from
from logcluster.core.coordinators.groups.consumer_protocol import CONSUMER, assigned_partitions, subscribed_topics
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.pending import (
    check_stable,
    check_transaction,
    first_offsets,
    number_in,
)
from logcluster.core.coordinators.groups.records import (
    CurrentValue,
    EventRecord,
    GroupStateRecord,
    GroupValue,
    OffsetRecord,
    OffsetValue,
    PendingOffsetRecord,
    PendingOffsetValue,
)
from logcluster.core.coordinators.groups.requests import (
    FORWARDED,
    NO_MEMBER_EPOCH,
    CommitItem,
    CommitOffsets,
    CommitResult,
    Context,
    DeleteOffsets,
    FetchedOffset,
    FetchOffsets,
    GroupSettings,
    Topics,
)
from logcluster.core.coordinators.groups.starts import follow_topics, is_followed, start_anew
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import (
    FencedMemberEpoch,
    GroupIdNotFound,
    GroupSubscribedToTopic,
    InvalidRequest,
    LogClusterError,
    NonEmptyGroup,
    NotCoordinator,
    OffsetMetadataTooLarge,
    OffsetOutOfRange,
    PartitionNotAssigned,
    StaleMemberEpoch,
    UnknownMemberId,
    UnknownTopicId,
    UnknownTopicOrPartition,
    UnstableOffsetCommit,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import UNUSED_STATE_RETENTION_MS
from logcluster.model.names import check_group_id

UNSUBSCRIBED_GRACE_MS: Final = 24 * 60 * 60 * 1000
"""The last commit to a quiet topic is old, and must survive a restart of the only member that subscribes to it."""


def commit(group: Group, request: CommitOffsets, context: Context) -> Result[GroupStateRecord, CommitResult]:
    """Keep offsets, or hold them back for a transaction; makes the group if there is none and anything is taken.

    Raises:
        UnknownMemberId: the group has no such member.
        StaleMemberEpoch: the member has committed something later already.
        NonEmptyGroup: somebody without a member id, and the group has members.
        FencedInstanceId, IllegalGeneration, RebalanceInProgress: as `classic.check_committer`.
        ConcurrentTransactions, InvalidProducerEpoch: the producer has another transaction here.
        InvalidRequest: a member epoch without a member id.
        InvalidGroupId: the group would be a new one and cannot be called so.
    """
    request = _for_successor(group, request, context.topics)
    current = _committer(group, request, context.topics)
    _check_order(group, request)
    if request.transaction is not None:
        check_transaction(group, request.transaction)
    records: list[OffsetRecord | PendingOffsetRecord] = []
    errors: list[LogClusterError | None] = []
    for item in request.items:
        try:
            if not request.advance_only or _advances(group, request, item, context.topics):
                records.append(_commit_one(group, request, item, current, context))
        except LogClusterError as error:
            errors.append(error)
        else:
            errors.append(None)
    response = CommitResult(errors=tuple(errors))
    noted = partial(_note_order, group, request, context, rewinds=_rewinds(group, records))
    names = {record.value.topic for record in records if isinstance(record.value, OffsetValue)}
    is_ordinary = group.value is not None and not request.reason
    if not records or (is_ordinary and all(is_followed(group, name, context.topics) for name in names)):
        return Result(records=tuple(records), response=response, on_appended=noted)
    draft = Draft(group, context)
    if group.value is None:
        check_group_id(group.name)
        draft.set_value(GroupValue(empty_since_ms=context.wall_ms))
    for record in records:
        draft.put(record)
    follow_topics(draft, context.topics)
    if request.reason:
        draft.event("reset", f"{request.reason} ({len(records)} partitions)", member_id=request.member_id or "")
    return Result(records=draft.finish(), response=response, on_appended=noted if is_ordinary else None)


def _for_successor(group: Group, request: CommitOffsets, topics: Topics) -> CommitOffsets:
    """Let a subscriber that has reconnected commit what it read as its former member.

    The member ID is not needed as a fence: `advance_only` refuses processed records, and a reset changes the metadata.
    """
    successor_id = group.instances.get(request.successor_instance_id)
    is_checked = request.advance_only and request.transaction is not None
    if (
        not is_checked
        or successor_id is None
        or successor_id not in group.currents
        or request.member_id in group.currents
    ):
        return request
    for item in request.items:
        committed = group.offsets.get(locate(item.topic, item.topic_id, item.partition, topics)[0])
        if committed is None or committed.metadata != item.metadata:
            return request
    return replace(request, member_id=successor_id, member_epoch=group.currents[successor_id].member_epoch)


def _committer(group: Group, request: CommitOffsets, topics: Topics) -> CurrentValue | None:
    """What the member that commits has; None: it may commit any partition."""
    if request.member_id is not None and request.member_epoch < 0 and not group.member_count:
        return None  # a consumer that never subscribes may still send a member id (KIP-1082)
    if group.member_count > len(group.members):
        check_committer(group, request, topics)
        return None
    if request.member_id is None:
        if request.member_epoch != NO_MEMBER_EPOCH:
            raise InvalidRequest(f"member epoch {request.member_epoch} requires a member id")
        # Kafka's older transaction API cannot name the member. Its producer epoch fences it instead.
        if group.members and not (request.transaction is not None and request.is_announced):
            raise NonEmptyGroup(
                f"group {group.name!r} has {len(group.members)} active members, so only members can commit offsets",
                member_count=len(group.members),
            )
        return None
    current = group.currents.get(request.member_id)
    if current is None:
        # ablation commit-by-members-only: return None
        raise UnknownMemberId(f"group {group.name!r} has no member {request.member_id}", member_id=request.member_id)
    return current


def _check_order(group: Group, request: CommitOffsets) -> None:
    """A request that was held up on its way must not undo what the same member has committed since."""
    session = None if request.member_id is None else group.sessions.get(request.member_id)
    # ablation commit-order: False
    if session is not None and 0 < request.sequence < session.commit_sequence:
        raise StaleMemberEpoch(
            f"commit {request.sequence} of member {request.member_id} arrived after its later commit "
            f"{session.commit_sequence}"
        )


def _rewinds(group: Group, records: list[OffsetRecord | PendingOffsetRecord]) -> bool:
    for record in records:
        value = record.value.offset if isinstance(record.value, PendingOffsetValue) else record.value
        committed = group.offsets.get(record.partition)
        if value is not None and committed is not None and value.offset < committed.offset:
            # ablation commit-after-rewind: skip
            return True
    return False


def _check_not_overtaken(group: Group, request: CommitOffsets, partition: TopicIdPartition, offset: int) -> None:
    """Refuse a forwarded commit that a later one may have overtaken. A member that still waits sends it here itself."""
    session, committed = group.sessions.get(request.member_id or ""), group.offsets.get(partition)
    if (session is not None and session.has_rewound) or (committed is not None and offset < committed.offset):
        raise NotCoordinator("the commit was sent to a former coordinator, and a later one may have overtaken it")


def _note_order(group: Group, request: CommitOffsets, context: Context, *, rewinds: bool) -> None:
    if request.member_id in group.classic_members:
        heard_from(group, request.member_id, context.now_ms)
    session = None if request.member_id is None else group.sessions.get(request.member_id)
    if session is not None:
        session.commit_sequence = max(session.commit_sequence, request.sequence)
        session.has_rewound |= rewinds


def _advances(group: Group, request: CommitOffsets, item: CommitItem, topics: Topics) -> bool:
    """Return whether the offset is above the committed one or, outside a transaction, changes only its metadata."""
    partition, topic = locate(item.topic, item.topic_id, item.partition, topics)
    committed = group.offsets.get(partition)
    if committed is None or item.offset > committed.offset:
        return True
    if request.transaction is not None:
        raise OffsetOutOfRange(
            f"group {group.name!r} has already processed {topic}-{item.partition} up to offset {committed.offset}",
            hint="abort the transaction, and continue at the committed offset",
        )
    return item.offset == committed.offset and item.metadata != committed.metadata


def _commit_one(
    group: Group, request: CommitOffsets, item: CommitItem, current: CurrentValue | None, context: Context
) -> OffsetRecord | PendingOffsetRecord:
    partition, topic = locate(item.topic, item.topic_id, item.partition, context.topics)
    if current is not None:
        # ablation commit-fence: skip
        _check_fence(partition, topic, current, request.member_epoch)
    if request.sequence == FORWARDED:
        _check_not_overtaken(group, request, partition, item.offset)
    size_bytes, size_bytes_max = len(item.metadata.encode()), context.settings.offset_metadata_bytes_max
    if size_bytes > size_bytes_max:
        raise OffsetMetadataTooLarge(f"the offset metadata has {size_bytes} bytes, but the limit is {size_bytes_max}")
    if (item.offset < 0 and not request.allow_negative) or (item.leader_epoch or 0) < 0:
        raise InvalidRequest(
            f"the offset and leader epoch must not be negative, got offset {item.offset} and leader epoch "
            f"{item.leader_epoch}"
        )
    if item.end_offset is not None and item.offset > item.end_offset and not request.allow_out_of_range:
        raise OffsetOutOfRange(
            f"offset {item.offset} is beyond the end offset {item.end_offset} of {topic}-{item.partition}",
            hint="commit the offset of the next record to read",
            end_offset=item.end_offset,
        )
    check_stable(group, partition, topic, request.transaction)
    value = OffsetValue(
        offset=item.offset,
        leader_epoch=item.leader_epoch,
        metadata=item.metadata,
        commit_time_ms=context.wall_ms,
        topic=topic,
    )
    if request.transaction is None:
        return OffsetRecord(group=group.name, partition=partition, value=value)
    transaction = request.transaction
    return PendingOffsetRecord(
        group=group.name,
        producer_id=transaction.producer_id,
        partition=partition,
        value=PendingOffsetValue(
            producer_epoch=transaction.producer_epoch,
            transactional_id=transaction.transactional_id,
            offset=value,
            number=number_in(group, transaction),
        ),
    )


def locate(topic: str, topic_id: TopicId | None, partition: int, topics: Topics) -> tuple[TopicIdPartition, str]:
    """The partition that a caller means, and its topic's name; an empty name is looked up by the id.

    Raises:
        UnknownTopicId: the id is no topic's, or not that of the topic with this name.
        UnknownTopicOrPartition: there is no topic of the name, or not this partition.
    """
    name = topic
    if not name and topic_id is not None:
        name = topics.name(topic_id) or ""
        if not name:
            raise UnknownTopicId(f"no topic has the id {topic_id.hex()}")
    size = topics.size(name)
    if size is None:
        raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
    known_id, partitions = size
    if topic_id is not None and topic_id != known_id:
        raise UnknownTopicId(f"topic {name} has the id {known_id.hex()}, not {topic_id.hex()}", topic=name)
    if not 0 <= partition < partitions:
        raise UnknownTopicOrPartition(
            f"topic {name} has {partitions} partitions, so partition {partition} does not exist", topic=name
        )
    return TopicIdPartition(known_id, partition), name


def _check_fence(partition: TopicIdPartition, topic: str, current: CurrentValue, member_epoch: int) -> None:
    label = f"{topic}-{partition.partition}"
    if member_epoch > current.member_epoch:
        raise FencedMemberEpoch(
            f"member epoch {member_epoch} is greater than the current member epoch {current.member_epoch}",
            member_epoch=current.member_epoch,
        )
    given_epoch = current.assigned.get(partition, current.revoking.get(partition))
    if given_epoch is None:
        if any(name == topic and held != partition.topic_id for held, name in current.topic_names.items()):
            # librdkafka would repeat a fenced commit forever, and so never release the deleted topic.
            raise UnknownTopicOrPartition(f"topic {topic!r} was deleted and created again", topic=topic)
        raise PartitionNotAssigned(f"{label} is not assigned to the member")
    if member_epoch < given_epoch:
        raise StaleMemberEpoch(
            f"{label} was assigned in member epoch {given_epoch}, but the commit has member epoch {member_epoch}",
            member_epoch=current.member_epoch,
        )


def fetch(group: Group, request: FetchOffsets, topics: Topics) -> Result[GroupStateRecord, tuple[FetchedOffset, ...]]:
    """Read offsets, in the order of the request; all of them, by topic name and partition, when it names none.

    Offsets of deleted topics are left out of "all": whoever goes by names would take them for those of a new topic.
    A member may be some epochs behind (its answer is on its way), never ahead. For whoever goes on reading from the
    answer (`require_stable`), an offset that waits for a transaction is an error, also where none is committed yet.

    Raises:
        UnknownMemberId: the group has no such member.
        FencedMemberEpoch: the member epoch is above the known one.
    """
    if request.member_id is not None and request.member_epoch >= 0 and group.kind == "consumer":
        current = group.currents.get(request.member_id)
        if current is None:
            raise UnknownMemberId(
                f"group {group.name!r} has no member {request.member_id}", member_id=request.member_id
            )
        if request.member_epoch > current.member_epoch:
            raise FencedMemberEpoch(
                f"member epoch {request.member_epoch} is greater than the current member epoch {current.member_epoch}"
            )
    if request.partitions is None:
        found = [item for item in all_offsets(group) if _is_known(item, topics)]
        if request.require_stable:
            found += [item for item in first_offsets(group) if _is_known(item, topics)]
    else:
        found = [_fetch_one(group, *wanted, topics) for wanted in request.partitions]
    # ablation stable-offsets: False
    if request.require_stable:
        found = [_refuse_unstable(group, item) for item in found]
    return Result(response=tuple(found))


def all_offsets(group: Group) -> tuple[FetchedOffset, ...]:
    """Every committed offset, those of deleted topics included, by topic name, id and partition."""
    ordered = sorted(group.offsets, key=lambda partition: (group.offsets[partition].topic, partition))
    return tuple(
        FetchedOffset(
            topic=group.offsets[partition].topic,
            topic_id=partition.topic_id,
            partition=partition.partition,
            value=group.offsets[partition],
        )
        for partition in ordered
    )


def _refuse_unstable(group: Group, item: FetchedOffset) -> FetchedOffset:
    if item.topic_id is not None:
        try:
            check_stable(group, TopicIdPartition(item.topic_id, item.partition), item.topic)
        except UnstableOffsetCommit as error:
            return replace(item, value=None, error=error)
    return item


def _is_known(item: FetchedOffset, topics: Topics) -> bool:
    return item.topic_id is not None and topics.name(item.topic_id) is not None


def _fetch_one(group: Group, topic: str, topic_id: TopicId | None, partition: int, topics: Topics) -> FetchedOffset:
    if topic_id is None:
        size = topics.size(topic)
        topic_id = None if size is None else size[0]
    value = None if topic_id is None else group.offsets.get(TopicIdPartition(topic_id, partition))
    error = None
    if value is None and not topic and topic_id is not None and topics.name(topic_id) is None:
        error = UnknownTopicId(f"no topic has the id {topic_id.hex()}")  # "no offset" would reset the consumer
    return FetchedOffset(topic=topic, topic_id=topic_id, partition=partition, value=value, error=error)


def delete_offsets(group: Group, request: DeleteOffsets, context: Context) -> Result[GroupStateRecord, CommitResult]:
    """Forget offsets of partitions that nobody reads; by name alone, of every topic that ever had the name.

    An offset that is not there is no error, if there is such a partition.

    Raises:
        GroupIdNotFound: there is no such group.
    """
    if group.value is None:
        raise GroupIdNotFound(f"group {group.name!r} does not exist", group=group.name)
    draft = Draft(group, context)
    errors: list[LogClusterError | None] = []
    count = 0
    for topic, topic_id, partition in request.partitions:
        try:
            found = _deletable(draft.group, topic, topic_id, partition, context.topics)
        except LogClusterError as error:
            errors.append(error)
            continue
        errors.append(None)
        count += len(found)
        for item in found:
            draft.put(OffsetRecord(group=group.name, partition=item, value=None))
    if count:
        start_anew(draft, {offset.topic for key, offset in group.offsets.items() if key not in draft.group.offsets})
        draft.event("reset", f"committed offsets of {count} partitions were deleted")
    return Result(records=draft.finish(), response=CommitResult(errors=tuple(errors)))


def _deletable(
    group: Group, topic: str, topic_id: TopicId | None, partition: int, topics: Topics
) -> list[TopicIdPartition]:
    if topic_id is not None:
        found = [item for item in [TopicIdPartition(topic_id, partition)] if item in group.offsets]
    else:
        found = sorted(
            item for item, value in group.offsets.items() if (value.topic, item.partition) == (topic, partition)
        )
    if not found:
        found_by_name, _ = locate(topic, topic_id, partition, topics)
        _check_not_read(group, found_by_name, topic)
    for item in found:
        _check_not_read(group, item, topic)
        check_stable(group, item, topic)
    return found


def _check_not_read(group: Group, partition: TopicIdPartition, topic: str) -> None:
    subscribed = {} if group.value is None or group.kind == "classic" else group.value.topics
    is_wanted = any(
        topic in (subscribed_topics(metadata) or ())
        for member in group.classic_members.values()
        for _, metadata in member.protocols
    )
    if is_wanted or partition.topic_id in subscribed or partition in group.holders:
        raise GroupSubscribedToTopic(f"group {group.name!r} is still subscribed to topic {topic}", topic=topic)


# -- offsets that grow old ---------------------------------------------------------------------------------------------


def _topics_in_use(group: Group, topics: Topics) -> set[str] | None:
    """The topics that members subscribe to or own, whatever their rights. None if that is not certain."""
    if group.value is None or group.state != "stable" or not group.rounds.is_idle:
        return None
    if group.value.generation is not None and group.value.generation.protocol_type != CONSUMER:
        return None
    used: set[str] = set()
    for member in group.members.values():
        used.update(member.topics, topics.matching(member.topic_regex) if member.topic_regex else ())
    for classic in group.classic_members.values():
        for _, metadata in classic.protocols:
            if (subscribed := subscribed_topics(metadata)) is None:
                return None
            used |= subscribed
        used.update(topic for topic, _ in assigned_partitions(classic.assignment) or ())
    return used


def _abandoned_topics(group: Group, context: Context) -> set[TopicId]:
    """Note the topics that no member uses, and return those for which the grace period has passed."""
    used, before, now_ms = _topics_in_use(group, context.topics), group.unsubscribed_since_ms, context.wall_ms
    group.unsubscribed_since_ms = {
        partition.topic_id: before.get(partition.topic_id, now_ms)
        for partition, offset in group.offsets.items()
        if used is not None and offset.topic not in used
    }
    grace_ms = min(UNSUBSCRIBED_GRACE_MS, context.settings.offsets_retention_ms)
    return {topic_id for topic_id, since_ms in group.unsubscribed_since_ms.items() if now_ms - since_ms >= grace_ms}


def _expired(group: Group, context: Context) -> list[TopicIdPartition]:
    """Offsets whose time is over, sorted; see `sweep`."""
    abandoned = _abandoned_topics(group, context)
    oldest_ms = context.wall_ms - context.settings.offsets_retention_ms
    return sorted(
        partition
        for partition, offset in group.offsets.items()
        if context.topics.name(partition.topic_id) is None
        or _is_old(group, offset, context.settings, context.wall_ms)
        or (partition.topic_id in abandoned and offset.commit_time_ms <= oldest_ms and partition not in group.unstable)
    )


def _is_old(group: Group, offset: OffsetValue, settings: GroupSettings, wall_ms: int) -> bool:
    if group.value is None or group.value.empty_since_ms is None or group.pending or group.rounds.joined:
        return False
    since_ms = max(group.value.empty_since_ms, offset.commit_time_ms)
    return wall_ms - since_ms >= settings.offsets_retention_ms


def sweep(group: Group, context: Context) -> Result[GroupStateRecord, int]:
    """Remove expired offsets, and what an idle group no longer needs. The response is the number of removed offsets.

    By default, an offset goes only with its topic. Even a group that has read everything needs it, or a client that
    defaults to `latest` would skip what is written later. A topic that the leader of a shard does not know is deleted,
    not too new: an earlier leader knew it, and this one learned of its leadership from the same metadata, after that.

    With a shorter retention, an offset expires once the group has been empty, and the offset unchanged, for that time.
    In a group with members, an offset of a topic that none of them uses expires by its commit time (KIP-496). Nothing
    expires while a transaction is open in the group.

    An idle group loses its events, and is removed if it has no offsets.
    """
    expired = _expired(group, context)
    if group.value is None:
        return Result(response=0)
    empty_since_ms = None if group.pending or group.rounds.joined else group.value.empty_since_ms
    idle_ms = min(UNUSED_STATE_RETENTION_MS, context.settings.offsets_retention_ms)
    is_idle = empty_since_ms is not None and context.wall_ms - empty_since_ms >= idle_ms
    if len(expired) == len(group.offsets) and empty_since_ms is not None and (expired or is_idle):
        return Result(records=group.removal(), response=len(expired))
    draft = Draft(group, context)
    for partition in expired:
        draft.put(OffsetRecord(group=group.name, partition=partition, value=None))
    # A deleted topic is still awaited.
    start_anew(draft, {name for key in expired if (name := context.topics.name(key.topic_id))})
    follow_topics(draft, context.topics)
    if expired:
        draft.event("expired", f"committed offsets of {len(expired)} partitions expired, or their topics were deleted")
    elif is_idle and all(context.wall_ms - event.time_ms >= idle_ms for event in group.events.values()):
        for sequence in sorted(group.events):
            draft.put(EventRecord(group=group.name, sequence=sequence, value=None))
    return Result(records=draft.finish(), response=len(expired))
