"""Handlers that store restored state in groups, queues and prepared transactions. Each may be repeated."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import (
    GroupRecord,
    GroupStateRecord,
    GroupValue,
    KnownTopic,
    KnownTopics,
    OffsetRecord,
)
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.queues.queue_state import QueueState
from logcluster.core.coordinators.queues.records import HistoryRecord, QueueRecord, StateRecord, StateValue
from logcluster.core.coordinators.transactions.records import (
    ContentRecord,
    PreparedRecord,
    PreparedValue,
    TransactionRecord,
)
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId
from logcluster.model.queues import QueueProgress


def restore_offsets(
    group: Group, offsets: Sequence[OffsetRecord], sizes: Mapping[str, KnownTopic], wall_ms: int
) -> Result[GroupStateRecord, None]:
    """Store or delete offsets without disturbing the group's members. The retention of an empty group starts now.

    Args:
        sizes: the topics of the offsets, as they are now.
    """
    value = group.value
    if value is None and all(offset.value is None for offset in offsets):
        return Result(response=None)
    if value is not None and value.empty_since_ms is None:
        return Result(records=tuple(offsets), response=None)
    # A restored topic has a new ID, but its records are not new to the group.
    known = (value and value.known_topics) or KnownTopics()
    known_ids = {topic.topic_id for topic in known.by_name.values()}
    unknown = {name: topic for name, topic in sizes.items() if topic.topic_id not in known_ids}
    return Result(records=(_knowing(group, KnownTopics(by_name=unknown), wall_ms), *offsets), response=None)


def restore_subscription(group: Group, restored: KnownTopics, wall_ms: int) -> Result[GroupStateRecord, None]:
    """Tell a group without members which topics it had seen, so that it reads the others from their start."""
    return Result(records=() if group.member_count else (_knowing(group, restored, wall_ms),), response=None)


def _knowing(group: Group, added: KnownTopics, wall_ms: int) -> GroupRecord:
    value = group.value or GroupValue()
    known = value.known_topics or KnownTopics()
    known = KnownTopics(
        by_name={**known.by_name, **added.by_name},
        regexes=added.regexes or known.regexes,
        first_joined_ms=known.first_joined_ms or added.first_joined_ms,
    )
    return GroupRecord(group=group.name, value=replace(value, empty_since_ms=wall_ms, known_topics=known))


def restore_queue(
    state: QueueState, progress: QueueProgress, histories: Sequence[HistoryRecord], wall_ms: int
) -> Result[QueueRecord, None]:
    """Store a queue's progress and some of its histories. The new version fences a leader that has read the state."""
    before = state.value
    version, leader_epoch = (1, 0) if before is None else (before.version + 1, before.leader_epoch)
    value = StateValue(version, leader_epoch, False, wall_ms, progress)
    return Result(records=(StateRecord(state.name, value), *histories), response=None)


def restore_prepared(
    entity: TransactionalId, value: PreparedValue, content: bytes, wall_ms: int
) -> Result[TransactionRecord, None]:
    """Store a prepared transaction, unless its token is known: it may have been decided since an earlier import."""
    if entity.prepared is not None:
        return Result(response=None)
    prepared = PreparedRecord(entity.name, value._replace(asked_count=0, changed_ms=wall_ms))
    if value.outcome is not None:
        return Result(records=(prepared,), response=None)
    return Result(records=(prepared, ContentRecord(entity.name, content)), response=None)


def discard_prepared(entity: TransactionalId, is_selected: Callable[[str], bool]) -> Result[TransactionRecord, None]:
    """Delete an undecided prepared transaction that has records for a selected topic."""
    prepared = entity.prepared
    if prepared is None or not entity.is_undecided or not any(is_selected(name) for name, _ in prepared.topic_sizes):
        return Result(response=None)
    return Result(records=(PreparedRecord(entity.name, None), ContentRecord(entity.name, None)), response=None)
