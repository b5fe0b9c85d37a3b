"""Recorded sends, for each method of the producer."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from logcluster.client.futures import RecordFuture
from logcluster.client.producer import Producer
from logcluster.client.records import RecordAck, RecordsLost
from logcluster.model.errors import LogClusterError
from logcluster_sim.recording.records import OutgoingRecord, key_of
from logcluster_sim.recording.voice import Operation, Voice

PendingSend = tuple[Operation, RecordFuture]


async def send(
    voice: Voice, producer: Producer, record: OutgoingRecord, topic: str, partition: int, **meta: Any
) -> RecordAck:
    """Send a record with an idempotent producer, and wait. An error is recorded and raised."""
    value = [key_of(topic, partition), None, record.value]
    with voice.attempt("send", value, acks="all", idempotent=True, **meta) as operation:
        ack = await producer.send(topic, record.payload, record.key, record.headers, partition, record.timestamp_ms)
    _record(voice, operation, ack)
    return ack


def can_choose_partition(producer: Producer, topic: str) -> bool:
    """Whether the producer assigns a partition at once. If not, `send_nowait` must be given one."""
    return topic in producer._routes


def send_nowait(
    voice: Voice, producer: Producer, record: OutgoingRecord, topic: str, partition: int | None, **meta: Any
) -> PendingSend | None:
    """Buffer a record. Return the arguments of `settle`, or None if the producer refused it.

    The invocation is recorded after the call, when the partition is known. The caller must flush the history before it
    yields to the event loop, which transmits the record.
    """
    try:
        future = producer.send_nowait(topic, record.payload, record.key, record.headers, partition, record.timestamp_ms)
    except LogClusterError as error:
        voice.failed(voice.invoke("send", [key_of(topic, partition or 0), None, record.value], **meta), error)
        return None
    key = key_of(topic, future._batch.partition if partition is None else partition)
    if partition is None and record.key is not None:
        meta["by_key"] = True
    return voice.invoke("send", [key, None, record.value], is_flushed=False, **meta), future


async def settle(voice: Voice, operation: Operation, future: RecordFuture) -> RecordAck | None:
    """Wait for the outcome of a buffered record. Return None after an error."""
    try:
        ack = await future
    except LogClusterError as error:
        voice.failed(operation, error)
        return None
    _record(voice, operation, ack)
    return ack


async def send_many(
    voice: Voice, producer: Producer, records: Sequence[OutgoingRecord], topic: str, partition: int, **meta: Any
) -> Sequence[RecordAck]:
    """Send the records' payloads in one call. Return the acknowledgements, or none if the call failed.

    The call may wait for buffer space while later sends overtake it, so it needs a voice of its own.
    """
    key = key_of(topic, partition)
    operations = [voice.invoke("send", [key, None, record.value], is_flushed=False, **meta) for record in records]
    voice.history.flush()
    try:
        acks = await producer.send_many(topic, [record.payload for record in records], partition=partition)
    except RecordsLost as error:
        for operation, outcome in zip(operations, error.outcomes or [error] * len(records), strict=True):
            _record(voice, operation, outcome)
        return ()
    except LogClusterError as error:
        for operation in operations:
            voice.doubted(operation, error)
        return ()
    for operation, ack in zip(operations, acks, strict=True):
        _record(voice, operation, ack)
    return acks


def _record(voice: Voice, operation: Operation, outcome: RecordAck | LogClusterError) -> None:
    if isinstance(outcome, LogClusterError):
        voice.failed(operation, outcome)
    else:
        offset = outcome.offset if outcome.offset >= 0 else None  # unknown with acks=0
        voice.ok(operation, [key_of(outcome.topic, outcome.partition), offset, operation.value[2]])
