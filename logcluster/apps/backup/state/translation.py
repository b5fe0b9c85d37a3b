"""Turns the exported records of coordinators into those of the restored cluster. Pure.

Open transactions are resolved, batches in flight are either finished or returned, positions are clamped to the restored
records, and topic IDs are replaced. The result mentions no producer ID and no leader epoch of the source cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import NamedTuple

from logcluster.apps.backup.state.outcomes import Outcomes, Sequenced
from logcluster.core.coordinators.groups.records import (
    GroupRecord,
    GroupValue,
    KnownTopics,
    OffsetRecord,
    PendingOffsetRecord,
)
from logcluster.core.coordinators.queues.queue_state import name_of, queue_of
from logcluster.core.coordinators.queues.records import HistoryRecord, QueueRecord, StateRecord, StateValue
from logcluster.core.coordinators.schedules.authorship import author_in, author_prefix, restored_content, without_author
from logcluster.core.coordinators.schedules.records import (
    Definition,
    Flight,
    FlightRecord,
    Progress,
    ScheduledRecord,
    partition_of_timeline,
    time_of,
    timeline_name,
)
from logcluster.core.queues.lease_runs import runs_below, runs_expiring_later
from logcluster.core.queues.pages import page_below
from logcluster.model.authors import by_name
from logcluster.model.finished_offsets import FinishedOffsets
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey, QueueProgress
from logcluster.record.expiry import expiry_header, expiry_of, may_expire
from logcluster.wire.gen.logcluster.v1 import record_pb2


class RestoredPartition(NamedTuple):
    """What has become of a partition of the backup.

    Attributes:
        end_offset: the offset after its last restored record.
        arrived: see `PartitionRestore.arrived`.
    """

    topic: str
    partition: TopicIdPartition
    end_offset: int
    arrived: Collection[Sequenced] = ()


def in_flight(record: object) -> tuple[TopicIdPartition, Sequenced] | None:
    """The batch that a queue or a timeline was sending at the cut, with its destination."""
    if isinstance(record, FlightRecord) and record.flight is not None:
        cargo = record.flight.cargo
        destination = partition_of_timeline(record.timeline) if cargo is None else cargo.destination
        return destination, Sequenced(record.flight.producer_id, record.flight.base_sequence)
    if isinstance(record, StateRecord) and record.value is not None and record.value.progress is not None:
        batch = record.value.progress.dead_letters
        if batch is not None and batch.offsets:
            return TopicIdPartition(batch.topic_id, batch.partition), Sequenced(batch.producer_id, batch.base_sequence)
    return None


class Translation:
    """Translates records in the order of their section. Each method returns None for a record that is not restored.

    Args:
        partitions: the restored partitions, by their identity in the source cluster.
        expiry_gains_ms: by topic, how much is added to the expiry times in histories and leases.
        now_ms: the time of the restore. A scheduled record that is overdue then keeps its whole time to live.
    """

    def __init__(
        self,
        outcomes: Outcomes,
        partitions: Mapping[TopicIdPartition, RestoredPartition],
        expiry_gains_ms: Mapping[str, int] | None = None,
        now_ms: int = 0,
    ) -> None:
        self._now_ms = now_ms
        self._expiry_gains_ms = expiry_gains_ms or {}
        self._outcomes = outcomes
        self._partitions = partitions
        self._topic_names = {one.partition.topic_id: one.topic for one in partitions.values()}
        self._entity = ""
        self._sent: Collection[int | bytes] = ()
        """The offsets of the dead letters, or the keys of the scheduled records, that `_entity` has delivered."""

    def topic_name(self, topic_id: TopicId) -> str:
        """The name of a restored topic, by its new ID."""
        return self._topic_names[topic_id]

    def subscription(self, record: GroupRecord, *, is_whole_cluster: bool) -> GroupRecord | None:
        """Only a whole cluster keeps a group's expressions, and the names of the topics that it still awaits."""
        known, by_name = (record.value and record.value.known_topics) or KnownTopics(), {}
        for name, topic in known.by_name.items():
            if (restored := self._partitions.get(TopicIdPartition(topic.topic_id, 0))) is not None:
                by_name[restored.topic] = replace(topic, topic_id=restored.partition.topic_id)
            elif is_whole_cluster:
                by_name[name] = replace(topic, topic_id=TopicId(b""), partitions=0)
        known = replace(known, by_name=by_name, regexes=known.regexes if is_whole_cluster else ())
        return replace(record, value=GroupValue(known_topics=known)) if by_name or known.regexes else None

    def offset(self, record: GroupRecord | OffsetRecord | PendingOffsetRecord) -> OffsetRecord | None:
        """A group's pending offsets follow its committed ones, and therefore replace them."""
        if isinstance(record, GroupRecord):
            return None
        restored, value = self._partitions.get(record.partition), record.value
        if restored is None or value is None:
            return None
        if isinstance(record, PendingOffsetRecord):
            assert record.value is not None
            if not self._outcomes.is_committed(record.producer_id, record.value.producer_epoch):
                return None
            committed = record.value.offset
        else:
            assert record.value is not None
            committed = record.value
        # The restored log has new leader epochs. With an old one, a consumer would detect a truncation.
        committed = replace(
            committed, offset=min(committed.offset, restored.end_offset), leader_epoch=None, topic=restored.topic
        )
        return OffsetRecord(group=record.group, partition=restored.partition, value=committed)

    def queue(self, record: QueueRecord) -> QueueRecord | None:
        """A queue's progress precedes its histories. A record below the progress without a history is finished."""
        group, topic_id, index = queue_of(record.queue)
        restored = self._partitions.get(TopicIdPartition(topic_id, index))
        if restored is None or record.value is None:
            return None
        name = name_of(QueuePartitionKey(group, *restored.partition))
        gain_ms = self._expiry_gains_ms.get(restored.topic, 0)
        if isinstance(record, StateRecord):
            progress = record.value.progress
            if progress is None:
                return None
            batch = progress.dead_letters
            self._entity = record.queue
            self._sent = frozenset(batch.offsets) if batch is not None and self._has_arrived(record) else ()
            progress = replace(progress, leases=runs_expiring_later(progress.leases, gain_ms))
            return StateRecord(name, StateValue(0, 0, False, 0, _clamped(progress, restored.end_offset)))
        history = record.value
        if history.page and record.queue == self._entity:
            page = page_below(history, restored.end_offset, gain_ms)
            return None if page is None else HistoryRecord(name, record.offset, page)
        # ablation restore-queue-histories: True
        if record.queue != self._entity or record.offset in self._sent or record.offset >= restored.end_offset:
            return None
        if (transaction := history.transaction) is not None:
            if not self._outcomes.is_committed(transaction.producer_id, transaction.producer_epoch):
                history = replace(history, returned_count=history.returned_count + 1)
            elif history.is_rejected_on_commit:
                history = replace(history, end_reason="rejected", failure_count=history.failure_count + 1)
            else:
                return None
            history = replace(history, transaction=None, is_rejected_on_commit=False)
        if history.expires_at_ms:
            history = replace(history, expires_at_ms=history.expires_at_ms + gain_ms)
        return HistoryRecord(name, record.offset, history)

    def schedule(self, record: FlightRecord | ScheduledRecord) -> ScheduledRecord | None:
        """A timeline's flight precedes its records."""
        if isinstance(record, FlightRecord):
            self._entity = record.timeline
            self._sent = frozenset(record.flight.keys) if record.flight and self._has_arrived(record) else ()
            return None
        restored = self._partitions.get(partition_of_timeline(record.timeline))
        if restored is None or (record.timeline == self._entity and record.key in self._sent):
            return None
        content = record.content and _expiring_later(
            restored_content(record.content), self._now_ms - time_of(record.key)
        )
        return record._replace(timeline=timeline_name(restored.partition), content=content)

    def recurring(
        self, definition: Definition, flight: Flight | None, progress: Progress
    ) -> tuple[Definition, Progress] | None:
        """The occurrences of a flight that has not arrived are owed again."""
        restored = self._partitions.get(TopicIdPartition(definition.topic_id, 0))
        if restored is None:
            return None
        if flight is not None and flight.cargo is not None and flight.cargo.destination in self._partitions:
            if self._has_arrived(FlightRecord("", flight)):
                progress = progress.after_arrival(flight)
            else:
                progress = progress._replace(owed=(*map(time_of, flight.keys), *progress.owed))
        content = restored_content(definition.content)
        return definition._replace(topic_id=restored.partition.topic_id, content=content), progress

    def _has_arrived(self, record: StateRecord | FlightRecord) -> bool:
        sending = in_flight(record)
        destination = None if sending is None else self._partitions.get(sending[0])
        return sending is not None and destination is not None and sending[1] in destination.arrived


def _expiring_later(content: bytes, gain_ms: int) -> bytes:
    if gain_ms <= 0 or not may_expire(content):
        return content
    record = record_pb2.Record.FromString(without_author(content))  # protobuf would move the author to the end
    for header in record.headers:
        if (expires_at_ms := expiry_of([(header.key, header.value)])) is not None:
            _, header.value = expiry_header(expires_at_ms + gain_ms)
    return author_prefix(author_in(content)) + record.SerializeToString()


def _clamped(progress: QueueProgress, end_offset: int) -> QueueProgress:
    """The progress without workers and dead letters in flight, and with no claim about offsets from `end_offset` on."""
    flags = progress.finished.flags()[: max(0, end_offset - progress.start_offset)]
    return QueueProgress(
        # ablation restore-redelivers: min(max(progress.start_offset, progress.reserved_offset), end_offset)
        start_offset=min(progress.start_offset, end_offset),
        finished=FinishedOffsets.of_flags(flags),
        taken_ahead=progress.taken_ahead and progress.taken_ahead.below(end_offset),
        rejected_offsets=tuple(offset for offset in progress.rejected_offsets if offset < end_offset),
        first_partition_count=progress.first_partition_count,
        reserved_offset=min(progress.reserved_offset, end_offset),
        # ablation restore-queue-leases: b""
        leases=runs_below(progress.leases, end_offset),
        message_ttl_ms=progress.message_ttl_ms,
        is_ordered=progress.is_ordered,
        is_restored=True,
        author=by_name(progress.author),
    )
