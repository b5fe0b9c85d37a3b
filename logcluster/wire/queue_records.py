"""Encodes the state of queues: keys that sort by partition and group, and protobuf values.

    "g" queue 0x00 kind      kind: P progress, R and 8 bytes of offset: the history of an unfinished record

Brokers exchange queue state with the same messages. Kinds added by a later version are skipped on reading.
"""

from __future__ import annotations

from itertools import accumulate, pairwise
from typing import Final, cast

from google.protobuf.message import DecodeError

from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.queues.records import HistoryRecord, QueueRecord, StateRecord, StateValue
from logcluster.model.errors import CorruptMessage
from logcluster.model.finished_offsets import FinishedOffsets, TakenAhead
from logcluster.model.ids import TopicId
from logcluster.model.queues import DeadLetterBatch, EndReason, LeaseTerm, QueueProgress, QueueRecordState
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2 as pb
from logcluster.wire.transaction_identity import transaction_to_message

_STATE: Final = b"P"
_HISTORY: Final = b"R"
_LIVE: Final = b"L"
"""No key has it: a queue does nothing by itself."""
_OFFSET_SIZE_BYTES: Final = 8


class QueueRecordCodec(RecordCodec[QueueRecord]):
    """Encodes and decodes the records of queue state."""

    def encode(self, record: QueueRecord) -> tuple[bytes, bytes | None]:
        """Key and value; the value is None for a record that removes its key."""
        prefix = self.prefix(record.queue)
        if isinstance(record, StateRecord):
            return prefix + _STATE, None if record.value is None else _state(record.value)
        key = prefix + _HISTORY + record.offset.to_bytes(_OFFSET_SIZE_BYTES, "big")
        return key, None if record.value is None else history_to_message(record.value).SerializeToString()

    def decode(self, key: bytes, value: bytes | None) -> QueueRecord | None:
        """The record, or None for a kind that a newer version wrote.

        Raises:
            CorruptMessage: the bytes are no record of a queue.
        """
        name, kind = self.split(key)
        try:
            if kind == _STATE:
                return StateRecord(name, None if value is None else _state_value(value))
            if kind.startswith(_HISTORY) and len(kind) == len(_HISTORY) + _OFFSET_SIZE_BYTES:
                offset = int.from_bytes(kind[len(_HISTORY) :], "big")
                history = None if value is None else history_from_message(pb.QueueRecordValue.FromString(value))
                return HistoryRecord(name, offset, history)
        except DecodeError as error:
            raise CorruptMessage("the state of a queue cannot be read") from error
        if not kind:
            raise CorruptMessage("the key of a queue record is truncated", size_bytes=len(key))
        return None

    def live_marks(self, entity: str) -> tuple[bytes, ...]:
        """No queue is in memory before somebody asks for it."""
        return (self.prefix(entity) + _LIVE,)

    def state_key(self, entity: str) -> bytes:
        """The key that every queue has."""
        return self.prefix(entity) + _STATE

    def names_from(self, prefix: str) -> bytes:
        """Where the keys begin of all queues whose names begin with `prefix`."""
        return self.prefix(prefix)[:-1]


def _state(value: StateValue) -> bytes:
    return pb.QueueStateValue(
        version=value.version,
        leader_epoch=value.leader_epoch,
        is_written=value.is_written,
        changed_ms=value.changed_ms,
        progress=None if value.progress is None else progress_to_message(value.progress),
    ).SerializeToString()


def _state_value(data: bytes) -> StateValue:
    message = pb.QueueStateValue.FromString(data)
    return StateValue(
        version=message.version,
        leader_epoch=message.leader_epoch,
        is_written=message.is_written,
        changed_ms=message.changed_ms,
        progress=progress_from_message(message.progress) if message.HasField("progress") else None,
    )


def progress_to_message(progress: QueueProgress) -> pb.QueueProgressValue:
    """Write how far a queue has come."""
    letters = progress.dead_letters
    return pb.QueueProgressValue(
        start_offset=progress.start_offset,
        finished=progress.finished.data,
        rejected_offsets=progress.rejected_offsets,
        session_count=progress.session_count,
        first_partition_count=progress.first_partition_count,
        started_ms=progress.started_ms,
        taken_ahead=None if progress.taken_ahead is None else _taken_to_message(progress.taken_ahead),
        reserved_offset=progress.reserved_offset,
        had_consumer=progress.had_consumer,
        leases=progress.leases,
        lease_key=progress.lease_key,
        message_ttl_ms=progress.message_ttl_ms,
        is_ordered=progress.is_ordered,
        is_restored=progress.is_restored,
        author=progress.author,
        dead_letters=None
        if letters is None
        else pb.DeadLetterBatch(
            producer_id=letters.producer_id,
            producer_epoch=letters.producer_epoch,
            base_sequence=letters.base_sequence,
            topic=letters.topic,
            topic_id=letters.topic_id,
            partition=letters.partition,
            offsets=letters.offsets,
        ),
    )


def progress_from_message(message: pb.QueueProgressValue) -> QueueProgress:
    """Read how far a queue has come.

    Raises:
        CorruptMessage: as `FinishedOffsets.of_data`.
    """
    letters = message.dead_letters if message.HasField("dead_letters") else None
    return QueueProgress(
        start_offset=message.start_offset,
        finished=FinishedOffsets.of_data(message.finished),
        rejected_offsets=tuple(message.rejected_offsets),
        session_count=message.session_count,
        first_partition_count=message.first_partition_count,
        started_ms=message.started_ms,
        taken_ahead=_taken_from_message(message.taken_ahead) if message.HasField("taken_ahead") else None,
        reserved_offset=message.reserved_offset,
        had_consumer=message.had_consumer,
        leases=message.leases,
        lease_key=message.lease_key,
        message_ttl_ms=message.message_ttl_ms,
        is_ordered=message.is_ordered,
        is_restored=message.is_restored,
        author=message.author,
        dead_letters=None
        if letters is None
        else DeadLetterBatch(
            producer_id=letters.producer_id,
            producer_epoch=letters.producer_epoch,
            base_sequence=letters.base_sequence,
            topic=letters.topic,
            topic_id=TopicId(letters.topic_id),
            partition=letters.partition,
            offsets=tuple(letters.offsets),
        ),
    )


def _taken_to_message(taken: TakenAhead) -> pb.TakenAhead:
    return pb.TakenAhead(
        from_offset=taken.from_offset,
        priorities=[priority for priority, _ in taken.marks],
        end_offsets=[offset for _, offset in taken.marks],
        open_distances=[offset - before for before, offset in pairwise((taken.from_offset, *taken.open_offsets))],
        record_count=taken.record_count,
    )


def _taken_from_message(message: pb.TakenAhead) -> TakenAhead:
    return TakenAhead(
        message.from_offset,
        tuple(zip(message.priorities, message.end_offsets, strict=False)),
        tuple(accumulate(message.open_distances, initial=message.from_offset))[1:],
        message.record_count,
    )


def history_to_message(record: QueueRecordState) -> pb.QueueRecordValue:
    """Write what became of an unfinished record."""
    return pb.QueueRecordValue(
        offset=record.offset,
        delivery_count=record.delivery_count,
        failure_count=record.failure_count,
        lost_count=record.lost_count,
        returned_count=record.returned_count,
        refused_delivery=record.refused_delivery,
        not_before_ms=record.not_before_ms,
        delay_ms=record.delay_ms,
        key_hash=record.key_hash or 0,
        has_key=record.key_hash is not None,
        last_reason=record.last_reason,
        traceback=record.traceback,
        owed_to=record.owed_to,
        is_partly_routed=record.is_partly_routed,
        is_rejected_on_commit=record.is_rejected_on_commit,
        page=record.page,
        priority=record.priority,
        lease=None if record.lease is None else pb.LeaseValue(**record.lease._asdict()),
        first_delivered_ms=record.first_delivered_ms,
        end_reason=record.end_reason or "",
        expires_at_ms=record.expires_at_ms,
        transaction=None if record.transaction is None else transaction_to_message(record.transaction),
    )


def _lease_from_message(message: pb.LeaseValue) -> LeaseTerm:
    return LeaseTerm(message.started_ms, message.until_ms, message.duration_ms, message.attempt)


def history_from_message(message: pb.QueueRecordValue) -> QueueRecordState:
    """Read what became of an unfinished record."""
    transaction: TransactionIdentity | None = None
    if message.HasField("transaction"):
        identity = message.transaction
        transaction = TransactionIdentity(identity.transactional_id, identity.producer_id, identity.producer_epoch)
    return QueueRecordState(
        offset=message.offset,
        delivery_count=message.delivery_count,
        failure_count=message.failure_count,
        lost_count=message.lost_count,
        returned_count=message.returned_count,
        refused_delivery=message.refused_delivery,
        not_before_ms=message.not_before_ms,
        delay_ms=message.delay_ms,
        key_hash=message.key_hash if message.has_key else None,
        last_reason=message.last_reason,
        traceback=message.traceback,
        owed_to=tuple(message.owed_to),
        is_partly_routed=message.is_partly_routed,
        is_rejected_on_commit=message.is_rejected_on_commit,
        page=message.page,
        priority=message.priority,
        lease=_lease_from_message(message.lease) if message.HasField("lease") else None,
        first_delivered_ms=message.first_delivered_ms,
        # What a later version calls a reason is shown as it is.
        end_reason=cast(EndReason, message.end_reason) if message.end_reason else None,
        expires_at_ms=message.expires_at_ms,
        transaction=transaction,
    )
