"""Encodes the transaction coordinator's records: keys that sort by transactional ID, and protobuf values.

    "g" id 0x00 kind       kind: I the producer that uses the ID, O its open transaction,
                                   P a prepared transaction, C the records that wait for its decision

Kinds added by a later version are skipped on reading.
"""

from __future__ import annotations

from itertools import groupby
from operator import itemgetter
from typing import cast

from google.protobuf.message import DecodeError, Message

from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.transactions.records import (
    OPEN_STATES,
    ContentRecord,
    EndCause,
    EndedTransaction,
    IdRecord,
    IdValue,
    OpenRecord,
    OpenValue,
    PreparedRecord,
    PreparedValue,
    ProducerKey,
    TransactionRecord,
)
from logcluster.model.errors import CorruptMessage
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, Refusals, RefusedBatch
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2, transaction_records_pb2 as pb

_ID = b"I"
_OPEN = b"O"
_PREPARED = b"P"
_CONTENT = b"C"


class TransactionRecordCodec(RecordCodec[TransactionRecord]):
    """Encodes and decodes the records of transactional IDs."""

    def encode(self, record: TransactionRecord) -> tuple[bytes, bytes | None]:
        """Key and value; the value is None for a record that removes its key."""
        prefix = self.prefix(record.transactional_id)
        if isinstance(record, IdRecord):
            return prefix + _ID, None if record.value is None else _id(record.value)
        if isinstance(record, PreparedRecord):
            return prefix + _PREPARED, None if record.value is None else _prepared(record.value)
        if isinstance(record, ContentRecord):
            return prefix + _CONTENT, record.value
        return prefix + _OPEN, None if record.value is None else _open(record.value)

    def decode(self, key: bytes, value: bytes | None) -> TransactionRecord | None:
        """The record, or None for a kind that a newer version wrote.

        Raises:
            CorruptMessage: the bytes are no record of a transactional id.
        """
        name, kind = self.split(key)
        if kind == _ID:
            return IdRecord(name, None if value is None else _id_value(_read(pb.TransactionalIdValue, value)))
        if kind == _OPEN:
            return OpenRecord(name, None if value is None else _open_value(_read(pb.OpenTransactionValue, value)))
        if kind == _PREPARED:
            return PreparedRecord(name, None if value is None else _prepared_value(value))
        if kind == _CONTENT:
            return ContentRecord(name, value)
        if not kind:
            raise CorruptMessage("the key of a transaction record is truncated", size_bytes=len(key))
        return None

    def live_marks(self, entity: str) -> tuple[bytes, ...]:
        """The key of its open transaction: only that has to be looked after."""
        return (self.prefix(entity) + _OPEN,)

    def prepared_key(self, entity: str) -> bytes:
        """The key of a prepared transaction, without its records."""
        return self.prefix(entity) + _PREPARED


def _read[AnyMessage: Message](kind: type[AnyMessage], value: bytes) -> AnyMessage:
    message = kind()
    try:
        message.ParseFromString(value)
    except DecodeError as error:
        raise CorruptMessage(f"a {kind.__name__} cannot be read") from error
    return message


def _id(value: IdValue) -> bytes:
    message = pb.TransactionalIdValue(
        producer_id=value.producer.producer_id,
        producer_epoch=value.producer.producer_epoch,
        first_epoch=value.first_epoch,
        instance_id=value.instance_id,
        previous_instance_id=value.previous_instance_id,
        timeout_ms=value.timeout_ms,
        used_ms=value.used_ms,
        principal=value.principal,
        number=value.producer.number,
    )
    if (last := value.last) is not None:
        ended = message.last  # filled in place, because a message that is passed in is copied
        ended.producer_id, ended.producer_epoch, ended.number = last.producer
        ended.committed, ended.cause = last.outcome == "commit", last.cause
        ended.next_producer_id, ended.next_producer_epoch, ended.next_number = last.following
    if value.refusals is not None:
        message.refusals.CopyFrom(refusals_to_message(value.refusals))
    return message.SerializeToString()


def _id_value(message: pb.TransactionalIdValue) -> IdValue:
    last = message.last if message.HasField("last") else None
    return IdValue(
        producer=ProducerKey(message.producer_id, message.producer_epoch, message.number),
        first_epoch=message.first_epoch,
        instance_id=message.instance_id,
        previous_instance_id=message.previous_instance_id,
        timeout_ms=message.timeout_ms,
        used_ms=message.used_ms,
        principal=message.principal,
        refusals=refusals_from_message(message.refusals) if message.HasField("refusals") else None,
        last=None
        if last is None
        else EndedTransaction(
            producer=ProducerKey(last.producer_id, last.producer_epoch, last.number),
            outcome="commit" if last.committed else "abort",
            # What a later version calls a cause is shown as it is.
            cause=cast(EndCause, last.cause),
            following=ProducerKey(last.next_producer_id, last.next_producer_epoch, last.next_number),
        ),
    )


def refusals_to_message(refusals: Refusals) -> pb.Refusals:
    return pb.Refusals(batches=map(refused_batch_to_message, refusals.batches), final=refusals.is_final)


def refusals_from_message(message: pb.Refusals) -> Refusals:
    return Refusals(tuple(map(refused_batch_from_message, message.batches)), message.final)


def refused_batch_to_message(batch: RefusedBatch) -> pb.RefusedBatch:
    return pb.RefusedBatch(**batch._asdict())


def refused_batch_from_message(message: pb.RefusedBatch) -> RefusedBatch:
    return RefusedBatch._make(getattr(message, name) for name in RefusedBatch._fields)


def _open(value: OpenValue) -> bytes:
    message = pb.OpenTransactionValue(
        state=value.state,
        producer_id=value.producer.producer_id,
        producer_epoch=value.producer.producer_epoch,
        groups=value.groups or None,
        began_ms=value.began_ms,
        continues=value.continues,
        queues=map(queue_to_message, value.queues) if value.queues else None,
        number=value.producer.number,
        keeps_epoch=value.keeps_epoch,
    )
    for topic_id, keys in groupby(value.partitions, itemgetter(0)):
        message.partitions.add(topic_id=topic_id, partitions=[key.partition for key in keys])
    return message.SerializeToString()


def _open_value(message: pb.OpenTransactionValue) -> OpenValue:
    if message.state not in OPEN_STATES:
        raise CorruptMessage(f"a transaction is in the unknown state {message.state!r}")
    return OpenValue(
        state=message.state,
        producer=ProducerKey(message.producer_id, message.producer_epoch, message.number),
        partitions=tuple(
            TopicIdPartition(TopicId(item.topic_id), partition)
            for item in message.partitions
            for partition in item.partitions
        ),
        groups=tuple(message.groups),
        began_ms=message.began_ms,
        continues=message.continues,
        queues=tuple(map(queue_from_message, message.queues)),
        keeps_epoch=message.keeps_epoch,
    )


def queue_to_message(queue: QueuePartitionKey) -> queues_pb2.QueuePartition:
    """Write which queue is part of a transaction."""
    return queues_pb2.QueuePartition(group=queue.group, topic_id=queue.topic_id, partition=queue.partition)


def queue_from_message(message: queues_pb2.QueuePartition) -> QueuePartitionKey:
    """Read it."""
    return QueuePartitionKey(message.group, TopicId(message.topic_id), message.partition)


def _prepared(value: PreparedValue) -> bytes:
    return pb.PreparedTransactionValue(
        outcome=value.outcome or "",
        prepared_ms=value.prepared_ms,
        record_count=value.record_count,
        size_bytes=value.size_bytes,
        asked_count=value.asked_count,
        changed_ms=value.changed_ms,
        topic_sizes=[pb.PreparedTopicSize(topic=topic, size_bytes=size) for topic, size in value.topic_sizes],
        user=value.user,
    ).SerializeToString()


def _prepared_value(data: bytes) -> PreparedValue:
    message = _read(pb.PreparedTransactionValue, data)
    if message.outcome not in {"", "commit", "abort"}:
        raise CorruptMessage(f"a prepared transaction has the unknown outcome {message.outcome!r}")
    return PreparedValue(
        outcome=cast(Outcome, message.outcome) if message.outcome else None,
        prepared_ms=message.prepared_ms,
        record_count=message.record_count,
        size_bytes=message.size_bytes,
        asked_count=message.asked_count,
        changed_ms=message.changed_ms,
        topic_sizes=tuple((item.topic, item.size_bytes) for item in message.topic_sizes),
        user=message.user,
    )
