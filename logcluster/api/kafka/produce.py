"""Produce: passes the batches of a request, in order, to the same produce path as the native protocol."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import Final

from logcluster.api.kafka.brokers import KafkaBrokers
from logcluster.api.kafka.codec.costs import STEP_COST
from logcluster.api.kafka.codec.produce import (
    PRODUCE,
    PartitionAck,
    PartitionRecords,
    ProduceRequest,
    read_produce,
    write_produced,
)
from logcluster.api.kafka.errors import leader_of, produce_error_code
from logcluster.api.kafka.record_errors import record_errors
from logcluster.api.kafka.requests import Answer, Handler, HangUp, Presence, Request, Served
from logcluster.api.kafka.sequence_gaps import Attempt
from logcluster.broker.requests.append_batcher import Produced
from logcluster.broker.requests.produce import ProduceCall, ProduceHandler
from logcluster.broker.requests.visibility import message_without_name
from logcluster.model.errors import (
    InvalidRecord,
    InvalidRequiredAcks,
    LogClusterError,
    NotEnoughReplicas,
    TopicAuthorizationFailed,
    UnknownProducerId,
    UnknownTopicId,
)
from logcluster.model.rights import AclOperation
from logcluster.model.steps import Steps, run_all, run_one
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget
from logcluster.runtime.step_runner import run_in_turns

ACKS_ALL: Final = -1
ACKS_LEADER: Final = 1
ACKS_NONE: Final = 0
WITHOUT_ANNOUNCEMENT: Final = 12
"""From this version on a partition becomes part of a transaction by its first batch (KIP-890)."""
MAGIC: Final = 2
"""Of the only message format that is taken."""
_BATCH_START: Final = Struct(">qiib")
"""Base offset, size of what follows, leader epoch, magic."""
_BATCH_SIZE_FROM: Final = 12


class _Part(PartitionAck):
    """The result for one partition, and the place of its batch among those of the connection."""

    __slots__ = ("attempt", "previous")
    attempt: Attempt | None
    previous: Attempt | None

    def follows_failure(self) -> bool:
        return self.previous is not None and self.previous.error_code != 0


class ProduceRequests:
    """Handles Produce requests, and responds as soon as each has the required acknowledgements."""

    def __init__(self, produce: ProduceHandler, brokers: KafkaBrokers, *, turns: LoopBudget | None = None) -> None:
        self._turns = turns or LoopBudget()
        self._produce = produce
        self._brokers = brokers

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (Served(PRODUCE, direct=self.produce),)

    def produce(self, request: Request, answer: Callable[[Answer], None]) -> Handler | None:
        """Append the batches, and answer when they are where the client wants them.

        Raises:
            FrameError: the request cannot be read.
        """
        reading = read_produce(request, self._brokers.topic_name)
        asked = run_one(reading)
        if asked is None:
            return partial(self._produce_in_turns, reading)
        acks = [_Part(item.topic, item.partition, item.topic_id, item.records) for item in asked.partitions]

        def end() -> None:
            answer(_failed_silently(acks) if asked.acks == ACKS_NONE else (run_all(self._write(acks, request)),))

        call = self._open(request, asked, end)
        for item, ack in zip(asked.partitions, acks, strict=True):
            _append(call, asked, item, ack, request)
        call.end()
        return None

    async def _produce_in_turns(self, reading: Steps[ProduceRequest], request: Request) -> Answer:
        """As `produce`, for very many partitions."""
        asked = await run_in_turns(reading, request.turns)
        acks = [_Part(item.topic, item.partition, item.topic_id, item.records) for item in asked.partitions]
        settled = asyncio.get_running_loop().create_future()

        def end() -> None:
            if not settled.done():
                settled.set_result(None)

        call = self._open(request, asked, end)
        for index, (item, ack) in enumerate(zip(asked.partitions, acks, strict=True), 1):
            _append(call, asked, item, ack, request)
            if not index % PARTITIONS_PER_TURN:
                request.turns.spend(STEP_COST)
                await request.turns.next()
        call.end()
        await settled
        if asked.acks == ACKS_NONE:
            return _failed_silently(acks)
        return (await run_in_turns(self._write(acks, request), request.turns),)

    def _open(self, request: Request, asked: ProduceRequest, ended: Callable[[], None]) -> ProduceCall[_Part]:
        return self._produce.open(
            request.caller,
            partial(self._report, request.presence, request.version),
            ended,
            acks_all=asked.acks == ACKS_ALL,
            timeout_ms=max(asked.timeout_ms, 0),
            transactional_id=asked.transactional_id,
            is_announced=request.version < WITHOUT_ANNOUNCEMENT,
            follows_failure=_Part.follows_failure,
        )

    def _report(
        self,
        presence: Presence | None,
        version: int,
        ack: _Part,
        produced: Produced | None,
        error: LogClusterError | None,
    ) -> None:
        """Record the result of one partition."""
        if produced is not None:
            ack.base_offset, ack.log_append_time_ms, ack.log_start_offset = produced
        if error is not None:
            ack.error_code, ack.message = produce_error_code(error, version), error.message
            if ack.previous is not None and ack.previous.error_code == UnknownProducerId.code:
                # librdkafka would keep a retriable batch, and its commit would wait for it instead of failing.
                ack.error_code = UnknownProducerId.code
            if ack.attempt is not None:
                ack.attempt.error_code = ack.error_code
            if presence is not None:
                ack.error_code = presence.gaps.code_for((ack.topic_id or ack.topic, ack.partition), ack.error_code)
            if ack.topic_id and isinstance(error, TopicAuthorizationFailed):
                ack.message = message_without_name(error, AclOperation.WRITE)  # it may know only the id
            ack.base_offset = ack.log_append_time_ms = ack.log_start_offset = -1
            ack.leader = leader_of(error)
            if ack.records:
                ack.record_errors = record_errors(ack.records, error, self._turns)

    def _write(self, acks: list[_Part], request: Request) -> Steps[bytes]:
        leaders = self._brokers.seen_by(request.caller).leaders(acks)
        return write_produced(acks, request.version, leaders, throttle_ms=request.throttle_ms)


def _append(
    call: ProduceCall[_Part],
    asked: ProduceRequest,
    item: PartitionRecords,
    ack: _Part,
    request: Request,
) -> None:
    """Append what is for one partition, or say why not."""
    if request.presence is None:
        ack.attempt = ack.previous = None
    else:
        partition = item.topic_id or item.topic, item.partition
        ack.attempt, ack.previous = request.presence.gaps.note_batch(partition, item.records)
    error: LogClusterError | None = None
    if request.over_quota is not None:
        # Clients retry this code; Kafka never returns THROTTLING_QUOTA_EXCEEDED for Produce.
        error = NotEnoughReplicas(request.over_quota.message)
    elif asked.acks not in (ACKS_ALL, ACKS_LEADER, ACKS_NONE):
        error = InvalidRequiredAcks(acks=asked.acks)
    elif not item.topic:
        error = UnknownTopicId("unknown topic id; the topic does not exist, or this broker has not learned of it yet")
    elif not item.records or len(item.records) < _BATCH_START.size:
        error = InvalidRecord("Produce requests must have a record batch for each partition")
    else:
        _offset, size_bytes, _epoch, magic = _BATCH_START.unpack_from(item.records)
        if magic != MAGIC:
            error = InvalidRecord(
                f"Produce requests may only contain record batches with magic version {MAGIC}, not {magic}"
            )
        elif size_bytes + _BATCH_SIZE_FROM < len(item.records):
            error = InvalidRecord("Produce requests may only contain one record batch per partition")
        else:
            call.append(item, item.records, ack)
    if error is not None:
        call.refuse(ack, error)


def _failed_silently(acks: list[_Part]) -> HangUp | None:
    """Without acks there is no answer; the end of the connection says that something was not written."""
    refused = next((ack for ack in acks if ack.error_code), None)
    if refused is None:
        return None
    return HangUp(f"a Produce request with acks=0 failed for {refused.topic}-{refused.partition}: {refused.message}")
