"""A producer that calls SendBatches by the rules that the libraries follow."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from logcluster.model import errors
from logcluster.model.errors import LogClusterError
from logcluster.model.hashing import PARTITIONERS
from logcluster.protocols.grpc.messaging.core.lane_tokens import Lane
from logcluster.record.builder import build_batch
from logcluster.record.header import HEADER_SIZE_BYTES, read_header
from logcluster.runtime.fan_out import together
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster_sim.workload.messaging.client import MessagingClient, Stored, error_of, is_retriable


def encode_records(records: Sequence[pb.OutgoingRecord], now_ms: int = 0) -> pb.EncodedRecords:
    """If only some records have a timestamp, the others get `now_ms`."""
    batch = build_batch(
        (
            record.timestamp_ms if record.HasField("timestamp_ms") else now_ms,
            record.key if record.HasField("key") else None,
            record.value if record.HasField("value") else None,
            [(header.key, header.value if header.HasField("value") else None) for header in record.headers],
        )
        for record in records
    )
    encoded, header = pb.EncodedRecords(data=batch[HEADER_SIZE_BYTES:], count=len(records)), read_header(batch)
    if any(record.HasField("timestamp_ms") for record in records):
        encoded.base_timestamp_ms, encoded.max_timestamp_ms = header.base_timestamp_ms, header.max_timestamp_ms
    return encoded


@dataclass(slots=True)
class _LaneState:
    token: bytes = b""
    abandoned_count: int = 0
    waiting: deque[int] = field(default_factory=deque)
    """The positions of the records that are in no batch yet."""
    batch: pb.OutgoingBatch | None = None
    sent: list[int] = field(default_factory=list)
    """The positions of the records in `batch`."""


class BatchSender:
    """A producer for one topic. Calls of `send` must not overlap."""

    def __init__(self, client: MessagingClient, topic: str) -> None:
        self._client, self._topic = client, topic
        self._token = b""
        self._layout = self._latest_layout = pb.TopicLayout()
        self._lanes: defaultdict[Lane, _LaneState] = defaultdict(_LaneState)
        self._is_misrouted = False
        self._keyless_partition = self._failure_count = 0
        self._records: Sequence[pb.OutgoingRecord] = ()
        self._results: dict[int, Stored | LogClusterError] = {}

    async def send(self, records: Sequence[pb.OutgoingRecord]) -> list[Stored | LogClusterError]:
        """Return the result of each record."""
        client, lanes = self._client, self._lanes.values()
        deadline_ms = client.clock.monotonic_ms() + client.timeout_ms
        if not self._token:
            try:
                opened = await client.call("OpenProducer", pb.OpenProducerRequest(topic=self._topic))
            except LogClusterError as error:
                return [error] * len(records)
            self._token, self._latest_layout = opened.token, opened.layout
        self._records, self._results = records, {}
        self._keyless_partition = (self._keyless_partition + 1) % self._latest_layout.partition_count
        self._assign()
        while len(self._results) < len(records):
            pending = [lane for lane in lanes if lane.batch is not None]
            if self._is_misrouted and not pending:
                self._assign()
            new = [] if self._is_misrouted else [lane for name, lane in self._lanes.items() if self._form(name, lane)]
            await together(*(partial(self._call, group) for group in (new, pending) if group))
            if client.clock.monotonic_ms() >= deadline_ms:
                for lane in lanes:
                    self._abandon(lane, errors.RequestTimedOut("the client has given up"))
                for index in range(len(records)):
                    self._results.setdefault(index, errors.BrokerNotAvailable("the record was not sent in time"))
        return [self._results[index] for index in range(len(records))]

    def _assign(self) -> None:
        """Adopt the latest layout, and assign all records without a result. No batch may be outstanding."""
        self._layout, self._is_misrouted = self._latest_layout, False
        key_hash, count = PARTITIONERS[self._layout.partitioner], self._layout.partition_count
        for lane in self._lanes.values():
            lane.waiting.clear()
        for index, record in enumerate(self._records):
            if index not in self._results:
                partition = (key_hash(record.key) if record.HasField("key") else self._keyless_partition) % count
                partition = record.partition if record.HasField("partition") else partition
                self._lanes[Lane(partition, bool(record.deliver_at_ms))].waiting.append(index)

    def _form(self, name: Lane, lane: _LaneState) -> bool:
        """Give a free lane its next batch, and return whether it has a new one."""
        if lane.batch is not None or not lane.waiting:
            return False
        now_ms, records = self._client.clock.now_ms(), [self._records[lane.waiting[0]]]
        lane.sent = [lane.waiting.popleft()]
        while lane.waiting:
            larger = [*records, self._records[lane.waiting[0]]]
            if len(encode_records(larger, now_ms).data) > self._layout.max_batch_bytes:
                break
            records = larger
            lane.sent.append(lane.waiting.popleft())
        lane.batch = pb.OutgoingBatch(
            partition=name.partition,
            lane_token=lane.token,
            abandoned_count=lane.abandoned_count,
            partition_count=self._layout.partition_count,
            records=encode_records(records, now_ms),
            deliver_at_ms=[record.deliver_at_ms for record in records if name.is_delayed],
        )
        return True

    async def _call(self, lanes: Sequence[_LaneState]) -> None:
        client, batches = self._client, [lane.batch for lane in lanes if lane.batch is not None]
        request, stub = pb.SendBatchesRequest(topic=self._topic, token=self._token, batches=batches), client.stub
        for batch in batches:
            batch.is_retry = True
        try:
            response = await client.attempt("SendBatches", request, client.attempt_ms)
        except LogClusterError as error:
            self._failure_count += 1
            await client.recover(stub, error, self._failure_count)
            if not is_retriable(error):
                for lane, sent in zip(lanes, request.batches, strict=True):
                    self._abandon(lane, errors.RequestTimedOut(repr(error)) if sent.is_retry else error)
            return
        self._latest_layout, self._failure_count = response.layout, 0
        self._is_misrouted |= response.layout.partition_count != self._layout.partition_count
        for lane, result in zip(lanes, response.results, strict=True):
            if result.outcome != pb.BATCH_OUTCOME_PENDING:
                self._finish(lane, result)
        await client.clock.sleep_ms(response.throttle_ms)

    def _finish(self, lane: _LaneState, result: pb.BatchResult) -> None:
        assert lane.batch is not None
        if result.outcome == pb.BATCH_OUTCOME_MISROUTED:
            self._is_misrouted = True
        elif result.outcome == pb.BATCH_OUTCOME_FAILED:
            self._results.update(dict.fromkeys(lane.sent, error_of(result.error)))
        else:
            for position, index in enumerate(lane.sent):
                offset = -1 if result.base_offset < 0 else result.base_offset + position
                self._results[index] = Stored(lane.batch.partition, offset)
            for failure in result.failures:
                self._results.update((lane.sent[position], error_of(failure.error)) for position in failure.indexes)
        lane.token, lane.abandoned_count, lane.batch = result.lane_token, 0, None

    def _abandon(self, lane: _LaneState, error: LogClusterError) -> None:
        if lane.batch is not None:
            self._results.update(dict.fromkeys(lane.sent, error))
            lane.abandoned_count, lane.batch = lane.abandoned_count + 1, None
