"""`SendBatches`. The broker keeps nothing between the calls; see `protocols.grpc.messaging.core.lane_tokens`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.quotas import Quotas
from logcluster.client.sending.accumulator import is_misrouted
from logcluster.core.metadata.image import TopicImage
from logcluster.model import errors
from logcluster.model.backoff import Backoff
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.limits import RECORDS_PER_BATCH_MAX
from logcluster.protocols.grpc.messaging.appending import LEADER_RESPONSE_MS, Appender, Writer
from logcluster.protocols.grpc.messaging.backend import TOPIC_WAIT_MS, Backend
from logcluster.protocols.grpc.messaging.batches import Batch, Encoded, too_large
from logcluster.protocols.grpc.messaging.core.lane_tokens import Lane, LaneToken, decode_lane_token, first_lane_token
from logcluster.protocols.grpc.messaging.core.producer_tokens import (
    CALL_SIZE_BYTES_MAX,
    batch_bytes_max_of,
    decode_token,
)
from logcluster.protocols.grpc.messaging.send_responses import (
    failure_detail,
    is_better_elsewhere,
    send_failures,
    topic_layout,
    unfinished,
    working_ms,
)
from logcluster.protocols.grpc.messaging.unpacking import RecordResults, Unpacking
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Signal
from logcluster.wire.batch_requests import SplitRequest
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

BATCHES_MAX: Final = 1_000
UNPACKED_RECORDS_MAX: Final = 1_000
LEADER_PATIENCE_MS: Final = 500
"""See `Appender.append`."""
LINGER_MS: Final = LEADER_PATIENCE_MS + 100
"""How long new batches are waited for. A final result waits this long, plus its own time, for the next one."""
_UNPACKED_AT_ONCE_MAX: Final = 32
_BATCH_COST: Final = 20


@dataclass(slots=True, eq=False)
class _Entry:
    """One batch of a call."""

    sent: pb.OutgoingBatch
    lane: Lane
    token: LaneToken
    batch: Batch
    """Has the outcome."""
    results: RecordResults | None = None
    """Only if the records are unpacked."""
    is_returned: bool = False
    """The client must form the batch again, and it was not passed on."""
    is_refused: bool = False
    """The error is final, even if its class is retriable."""
    next_token: LaneToken | None = None
    """Replaces a token that is not usable."""

    @property
    def is_final(self) -> bool:
        error = self.batch.error
        if self.batch.is_stored or self.is_returned or self.is_refused:
            return True
        return error is not None and (not error.retriable or is_misrouted(error))

    def refuse(self, error: LogClusterError) -> None:
        self.batch.error, self.is_refused = error.with_traceback(None), True


class BatchSending:
    """Serves the producers of all libraries."""

    def __init__(self, backend: Backend, *, ids: ProducerIds, quotas: Quotas, unpacking: Unpacking) -> None:
        self._backend, self._ids, self._quotas, self._unpacking = backend, ids, quotas, unpacking

    async def send(self, caller: Caller, split: SplitRequest, *, timeout_ms: int) -> pb.SendBatchesResponse:
        """Store batches. Cancellation: any of them may be stored."""
        backend, request = self._backend, split.message
        backend.admit(caller)
        deadline_ms = backend.clock.monotonic_ms() + working_ms(timeout_ms)
        backend.access.check(caller, Operation.WRITE_TOPIC, request.topic)
        await backend.turns.begin(_BATCH_COST * min(len(request.batches), BATCHES_MAX))
        entries = _entries_of(split, now_ms=stamp_ms(backend.clock))
        topic = await self._current_topic(caller, request.topic, entries)
        await self._renew([entry for entry in entries if not entry.token.is_usable(topic.topic_id)], topic)
        for entry in entries:
            _screen(entry, topic)
        throttle_ms = await self._store(caller, topic, entries, deadline_ms)

        image = backend.image()
        for entry in entries:
            if topic.topic_id not in image.topics and not entry.is_final:
                entry.batch.is_in_doubt = True
                entry.refuse(errors.UnknownTopicId(f"topic {topic.name!r} was deleted during the call"))
        # Only retries have waited long enough to tell a failover from a fault of this broker.
        if all(entry.sent.is_retry and not entry.is_final for entry in entries):
            for cause in map(_obstacle, entries):
                if is_better_elsewhere(backend, cause):
                    raise unfinished(backend, cause)
        return pb.SendBatchesResponse(
            results=[_result(entry, image.offset) for entry in entries],
            layout=topic_layout(image.topics.get(topic.topic_id, topic), self._quotas, caller),
            throttle_ms=throttle_ms,
        )

    async def _current_topic(self, caller: Caller, name: str, entries: Sequence[_Entry]) -> TopicImage:
        """A deposed leader would report a gap in the sequences, and fewer partitions would move keys back."""
        backend = self._backend
        # The producer's token never changes. After a restore, waiting for its metadata would delay every call.
        issued = [entry for entry in entries if entry.sent.lane_token] or entries
        await backend.catch_up(max((entry.token.metadata_offset for entry in issued), default=0))
        topic = await backend.topic(caller, Operation.WRITE_TOPIC, name)
        topic_id = topic.topic_id
        count = max((entry.sent.partition_count for entry in entries if entry.token.topic_id == topic_id), default=0)
        if count <= len(topic.partitions):
            return topic
        if not await backend.loader.wait_until(
            lambda image: topic_id not in image.topics or len(image.topics[topic_id].partitions) >= count,
            timeout_ms=TOPIC_WAIT_MS,
        ):
            backend.check_current()
        return await backend.topic(caller, Operation.WRITE_TOPIC, name)

    async def _renew(self, entries: Sequence[_Entry], topic: TopicImage) -> None:
        """Give lanes a new producer ID. The client must hold it before it is used, or a retry would get another."""
        if not entries:
            return
        token = LaneToken(topic.topic_id, self._backend.entropy.random_id()[:8], 0, await self._ids.take())
        for entry in entries:
            entry.next_token = token
            if not entry.sent.is_retry:
                entry.is_returned = True
            elif entry.token.topic_id != topic.topic_id:
                entry.refuse(errors.UnknownTopicId(f"topic {topic.name!r} was deleted and created again"))
            else:
                entry.refuse(errors.InvalidProducerEpoch("the partition's producer ID has no epochs left"))

    async def _store(self, caller: Caller, topic: TopicImage, entries: Sequence[_Entry], deadline_ms: int) -> int:
        """Work on the batches until it is time to respond, and return for how long the client is throttled."""
        progress = Signal()
        appended = {one.lane.partition: one for one in entries if not one.is_final and one.results is None}
        unpacked = [one for one in entries if not one.is_final and one.results is not None]

        def writer_of(partition: int) -> Writer:
            token, count = appended[partition].token, appended[partition].sent.partition_count
            return Writer(caller, token.producer_id, token.producer_epoch, partition_count=count)

        sequences = {partition: entry.token.sequence for partition, entry in appended.items()}
        # Its requests time out before the response, which then tells an unreachable leader from a waiting one.
        margin_ms = min(2 * LEADER_RESPONSE_MS, (deadline_ms - self._backend.clock.monotonic_ms()) // 4)
        appender = Appender(self._backend, topic, writer_of, sequences, deadline_ms=deadline_ms - margin_ms)
        async with TaskScope("send-batches") as scope:
            if appended:
                batches = {partition: [entry.batch] for partition, entry in appended.items()}
                work = appender.append(batches, patience_ms=LEADER_PATIENCE_MS, on_progress=progress.notify)
                scope.spawn(work, name="append")
            if unpacked:
                # Those that must wait would otherwise keep the others from starting.
                unpacked.sort(key=lambda entry: topic.partitions[entry.lane.partition].leader_id is None)
                unpack = partial(self._unpack, caller, topic, progress, deadline_ms)
                scope.spawn(fan_out(unpack, unpacked, limit=_UNPACKED_AT_ONCE_MAX), name="unpack")
            await self._wait_to_respond(topic, entries, progress, deadline_ms)
        return max(appender.throttle_ms, self._quotas.producer_wait_ms(caller) if unpacked else 0)

    async def _unpack(
        self, caller: Caller, topic: TopicImage, progress: Signal, deadline_ms: int, entry: _Entry
    ) -> None:
        batch, backoff = entry.batch, Backoff(50, 1_000)
        assert entry.results is not None and batch.given is not None
        while True:
            try:
                await self._unpacking.store(
                    caller, topic, entry.sent, batch.given, entry.token, entry.results, deadline_ms=deadline_ms
                )
                batch.is_stored, batch.error = True, None
            except LogClusterError as error:
                batch.error = error.with_traceback(None)
                batch.is_in_doubt = entry.results.may_be_stored
            progress.notify()
            if entry.is_final:
                return
            await self._backend.clock.sleep_ms(backoff.next_ms())

    async def _wait_to_respond(
        self, topic: TopicImage, entries: Sequence[_Entry], progress: Signal, deadline_ms: int
    ) -> None:
        clock, waiting = self._backend.clock, entries
        # A client has one call for the new batches of all partitions, so only a call of retries may be held.
        began_ms, has_new = clock.monotonic_ms(), not all(entry.sent.is_retry for entry in entries)
        until_ms = min(deadline_ms, began_ms + LINGER_MS) if has_new else deadline_ms
        while True:
            now_ms, count = clock.monotonic_ms(), len(waiting)
            waiting = [entry for entry in waiting if not entry.is_final]
            if len(waiting) < count:
                until_ms = min(deadline_ms, now_ms + LINGER_MS + (now_ms - began_ms))
            is_stalled = (has_new or len(waiting) < len(entries)) and all(entry.batch.error for entry in waiting)
            if not waiting or is_stalled or now_ms >= until_ms or topic.topic_id not in self._backend.image().topics:
                return
            await progress.wait(until_ms - now_ms)


def _entries_of(split: SplitRequest, *, now_ms: int) -> list[_Entry]:
    """Raise if the call as a whole is invalid."""
    request = split.message
    if len(request.batches) > BATCHES_MAX:
        raise InvalidRequest(f"a call can have at most {BATCHES_MAX:,} batches, not {len(request.batches):,}")
    first_token = first_lane_token(decode_token(request.token))
    entries: dict[Lane, _Entry] = {}
    size_bytes = 0
    for position, sent in enumerate(request.batches):
        lane, records = Lane(sent.partition, is_delayed=bool(sent.deliver_at_ms)), sent.records
        if lane in entries:
            raise InvalidRequest(f"the call has two batches for the same lane of partition {lane.partition}")
        if sent.abandoned_count < 0:
            raise InvalidRequest(f"abandoned_count must not be negative, but is {sent.abandoned_count}")
        token = decode_lane_token(sent.lane_token, lane) if sent.lane_token else first_token
        # ablation messaging-lane-epoch-after-giving-up: token
        token = token.after_unstored(sent.abandoned_count)
        has_times = records.HasField("base_timestamp_ms")
        times = (records.base_timestamp_ms, records.max_timestamp_ms) if has_times else (now_ms, now_ms)
        encoded = Encoded(split.data.get(position) or records.data, records.count, *times)
        if (size_bytes := size_bytes + len(encoded.data)) > CALL_SIZE_BYTES_MAX:
            raise errors.MessageTooLarge(f"the batches of a call can have at most {CALL_SIZE_BYTES_MAX:,} bytes")
        results = RecordResults() if lane.is_delayed or sent.has_message_ids else None
        entries[lane] = _Entry(sent, lane, token, Batch(lane.partition, given=encoded), results)
    return list(entries.values())


def _screen(entry: _Entry, topic: TopicImage) -> None:
    """Refuse an invalid batch, or return one that was formed for another layout. The leader checks the records."""
    if entry.is_final:
        return
    sent, encoded = entry.sent, entry.batch.given
    assert encoded is not None
    size_bytes, size_bytes_max = HEADER_SIZE_BYTES + len(encoded.data), batch_bytes_max_of(topic)
    is_outdated = sent.partition_count != len(topic.partitions) or (
        size_bytes > size_bytes_max and encoded.record_count > 1
    )
    if (error := _contradiction(entry, encoded)) is not None:
        entry.refuse(error)
    # Only the leader knows whether an earlier attempt has stored the records.
    # ablation retried-batch-stays: is_outdated
    elif is_outdated and not sent.is_retry:
        entry.is_returned = True
    elif sent.partition >= len(topic.partitions):
        entry.refuse(errors.UnknownTopicOrPartition(f"topic {topic.name!r} has no partition {sent.partition}"))
    elif size_bytes > size_bytes_max:
        entry.refuse(too_large(size_bytes, size_bytes_max, "`max.message.bytes`"))


def _contradiction(entry: _Entry, encoded: Encoded) -> LogClusterError | None:
    sent, count_max = entry.sent, RECORDS_PER_BATCH_MAX if entry.results is None else UNPACKED_RECORDS_MAX
    if not 0 <= sent.partition < sent.partition_count:
        return InvalidRequest(f"partition {sent.partition} does not fit the partition_count {sent.partition_count}")
    if not 0 < encoded.record_count <= count_max:
        return errors.InvalidRecord(f"this batch must have 1 to {count_max:,} records, not {encoded.record_count:,}")
    if entry.lane.is_delayed and (sent.has_message_ids or len(sent.deliver_at_ms) != encoded.record_count):
        return InvalidRequest("delayed records must each have one delivery time, and no message ID")
    if entry.results is not None and sent.records.HasField("base_timestamp_ms"):
        return errors.InvalidTimestamp("a record that is delayed or has a message ID cannot have a timestamp")
    if encoded.base_timestamp_ms < 0:
        return errors.InvalidTimestamp("the timestamp is negative")
    return None


def _obstacle(entry: _Entry) -> LogClusterError:
    return entry.batch.error or errors.RequestTimedOut(f"partition {entry.lane.partition} has not confirmed the batch")


def _result(entry: _Entry, metadata_offset: int) -> pb.BatchResult:
    batch, sent, result = entry.batch, entry.sent, pb.BatchResult(base_offset=-1)
    if not entry.is_final:
        result.outcome = pb.BATCH_OUTCOME_PENDING
        result.error.CopyFrom(failure_detail(_obstacle(entry), is_definite=False))
        return result
    if batch.is_stored:
        result.outcome, result.base_offset = pb.BATCH_OUTCOME_STORED, batch.base_offset
        # Records with message IDs use no sequences.
        token = entry.token.after_stored(0 if sent.has_message_ids else sent.records.count)
        if entry.results is not None:
            failures = entry.results.failures.items()
            result.failures.extend(send_failures(([index], error, not sent.is_retry) for index, error in failures))
            result.stored.extend(entry.results.stored_records() if sent.has_message_ids else ())
    else:
        # ablation lane-epoch-after-failure: entry.next_token or entry.token
        token = entry.next_token or entry.token.after_unstored(1)
        if batch.error is None or is_misrouted(batch.error):
            result.outcome = pb.BATCH_OUTCOME_MISROUTED
        else:
            result.outcome = pb.BATCH_OUTCOME_FAILED
            result.error.CopyFrom(failure_detail(batch.error, is_definite=batch.is_unstored and not sent.is_retry))
    result.lane_token = token._replace(metadata_offset=metadata_offset).encode(entry.lane)
    return result
