"""Stores the batches of `SendBatches` whose records must be decoded: delayed ones, and those with message IDs."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.requests.leases import APPENDED_HEADERS_MAX, LeaseRequests
from logcluster.broker.requests.typed_records import HEADER_COST, RECORD_COST
from logcluster.core.metadata.image import TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRecord, LogClusterError, UnknownTopicId
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, MESSAGE_ID_SIZE_BYTES_MAX
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.batches import Encoded, pack
from logcluster.protocols.grpc.messaging.core.lane_tokens import LaneToken
from logcluster.protocols.grpc.messaging.core.producer_tokens import layout_of
from logcluster.protocols.grpc.messaging.scheduling import Scheduling
from logcluster.record.batch import open_records, validate_batch
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.record.steps import BatchRecords, DecodedRecord, check_in_steps
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.gen.logcluster.v1 import leases_pb2, messaging_pb2 as pb, record_pb2
from logcluster.wire.record_messages import fill_record

_NOT_STORED: Final = leases_pb2.StoredRecord(offset=-1, timestamp_ms=-1)


@dataclass(slots=True)
class RecordResults:
    """What has become of the first `count` records of a batch, by their positions."""

    count: int = 0
    stored: dict[int, leases_pb2.StoredRecord] = field(default_factory=dict)
    """Only with message IDs."""
    failures: dict[int, LogClusterError] = field(default_factory=dict)
    may_be_stored: bool = False
    """Whether any record was passed on. It may then be stored, even if the batch is refused."""

    def stored_records(self) -> list[leases_pb2.StoredRecord]:
        return [self.stored.get(index, _NOT_STORED) for index in range(self.count)]


class Unpacking:
    """Serves such batches for all producers."""

    def __init__(self, backend: Backend, *, scheduling: Scheduling, leases: LeaseRequests) -> None:
        self._backend, self._scheduling, self._leases = backend, scheduling, leases

    async def store(
        self,
        caller: Caller,
        topic: TopicImage,
        sent: pb.OutgoingBatch,
        encoded: Encoded,
        token: LaneToken,
        results: RecordResults,
        *,
        deadline_ms: int,
    ) -> None:
        """Complete `results`. After an error, another call continues them. Cancellation: any record may be stored."""
        backend = self._backend
        builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        builder.adopt(encoded.data, encoded.record_count, base_timestamp_ms=0, max_timestamp_ms=0)
        data = builder.build()
        header = validate_batch(data, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        await run_in_turns(check_in_steps(BatchRecords(data, header)), backend.turns)
        for records, header_count in _parts(open_records(data, header)[0]):
            await backend.turns.begin(RECORD_COST * len(records) + HEADER_COST * header_count)
            if records[0].offset < results.count:
                continue
            results.may_be_stored = True
            if sent.has_message_ids:
                await self._append_once(caller, topic, sent.partition, records, results)
            else:
                await self._schedule(caller, topic, sent, token, records, results, deadline_ms=deadline_ms)
            results.count += len(records)

    async def _schedule(
        self,
        caller: Caller,
        topic: TopicImage,
        sent: pb.OutgoingBatch,
        token: LaneToken,
        part: list[DecodedRecord],
        results: RecordResults,
        *,
        deadline_ms: int,
    ) -> None:
        first = part[0].offset
        records = [_delayed(record, sent) for record in part]
        layout = layout_of(topic, rotation=0, call_bytes_max=sys.maxsize)
        steps = pack(records, layout, now_ms=stamp_ms(self._backend.clock), batches_max=0)
        packing = await run_in_turns(steps, self._backend.turns)
        results.failures.update((first + index, error) for index, error in packing.invalid.items())
        for batches in packing.delayed.values():
            await self._scheduling.schedule(
                caller,
                topic,
                batches,
                records=records,
                id_of=lambda index: token.schedule_id(first + index),
                deadline_ms=deadline_ms,
            )
            if batches[-1].error is not None:
                raise batches[-1].error

    async def _append_once(
        self, caller: Caller, topic: TopicImage, partition: int, part: list[DecodedRecord], results: RecordResults
    ) -> None:
        request, indexes = leases_pb2.AppendOnceRequest(topic=topic.name, partition=partition), []
        for record in part:
            try:
                message_id = _message_id(record, requires_key=topic.settings.is_compacted)
            except InvalidRecord as error:
                results.failures[record.offset] = error.with_traceback(None)
            else:
                fill_record(request.records.add(message_id=message_id).record, record.key, record.value, record.headers)
                indexes.append(record.offset)
        if topic.topic_id not in self._backend.image().topics:  # the request has only the topic's name
            raise UnknownTopicId(f"topic {topic.name!r} was deleted")
        # Without time to hold the response for a quota: the client gets `throttle_ms`.
        stored = await self._leases.append_once(caller, request, lambda: 0)
        for index, one in zip(indexes, stored, strict=True):
            results.stored[index] = leases_pb2.StoredRecord(**one._asdict())


def _parts(records: Iterable[DecodedRecord]) -> Iterator[tuple[list[DecodedRecord], int]]:
    """Yield records with their number of headers. Decoded headers are large, so few exist at a time."""
    part: list[DecodedRecord] = []
    header_count = 0
    for record in records:
        if header_count + len(record.headers) > APPENDED_HEADERS_MAX:
            yield part, header_count
            part, header_count = [], 0
        part.append(record)
        header_count += len(record.headers)
    yield part, header_count


def _delayed(record: DecodedRecord, sent: pb.OutgoingBatch) -> pb.OutgoingRecord:
    return pb.OutgoingRecord(
        key=record.key,
        value=record.value,
        headers=[record_pb2.Header(key=name, value=value) for name, value in record.headers],
        partition=sent.partition,
        deliver_at_ms=sent.deliver_at_ms[record.offset] or -1,  # 0 is invalid here, but would mean no delay
    )


def _message_id(record: DecodedRecord, *, requires_key: bool) -> str:
    """The leader would refuse all records for one invalid one, so its checks are made here first."""
    message_id = dict(record.headers).get(MESSAGE_ID_HEADER)
    if not message_id or len(message_id) > MESSAGE_ID_SIZE_BYTES_MAX:
        raise InvalidRecord(f"the header {MESSAGE_ID_HEADER} must have 1 to {MESSAGE_ID_SIZE_BYTES_MAX} bytes")
    if record.value is None:
        raise InvalidRecord("a record with a message ID must have a value", hint="send tombstones without an ID")
    if requires_key and record.key is None:
        raise InvalidRecord("a record for a compacted topic must have a key", requires_key=True)
    try:
        return message_id.decode()
    except UnicodeDecodeError:
        raise InvalidRecord("a message ID must be UTF-8") from None
