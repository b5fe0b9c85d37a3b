"""Produce: passes the batches of a request, in order, to the same produce path as the native protocol."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import Final

from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import IncomingBatch, ProduceCall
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
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.costs import STEP_COST
from logcluster.protocols.kafka.codec.produce import (
    PRODUCE,
    Failure,
    ProduceRequest,
    read_produce,
    write_produced,
)
from logcluster.protocols.kafka.errors import leader_of, produce_error_code
from logcluster.protocols.kafka.record_errors import record_errors
from logcluster.protocols.kafka.requests import Answer, Handler, HangUp, Presence, Request, Served
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget
from logcluster.runtime.step_runner import run_in_turns

ACKS_ALL: Final = -1
ACKS_LEADER: Final = 1
ACKS_NONE: Final = 0
IMPLICIT_ADD_PARTITIONS_VERSION: Final = 12
"""From this version on a partition becomes part of a transaction by its first batch (KIP-890)."""
MAGIC: Final = 2
"""The only supported message format."""
_BATCH_START: Final = Struct(">qiib")
"""Base offset, batch length, leader epoch, magic."""
_LOG_OVERHEAD_BYTES: Final = 12


class ProduceRequests:
    """Handles Produce requests, and responds as soon as each has the required acknowledgements."""

    def __init__(self, produce: ProduceHandler, brokers: KafkaBrokers, *, turns: LoopBudget | None = None) -> None:
        self._turns = turns or LoopBudget()
        self._produce = produce
        self._brokers = brokers

    def served(self) -> tuple[Served, ...]:
        """Return the APIs that this class handles."""
        return (Served(PRODUCE, direct=self.produce),)

    def produce(self, request: Request, answer: Callable[[Answer], None]) -> Handler | None:
        """Append the batches, and respond when they have the requested acknowledgements.

        Raises:
            FrameError: the request is malformed.
        """
        decoding = read_produce(request, self._brokers.topic_name)
        decoded = run_one(decoding)
        if decoded is None:
            return partial(self._produce_in_turns, decoding)
        failures: list[Failure] = []
        call = self._open(request, decoded, failures, partial(self._answer, request, decoded, failures, answer))
        self._append(request, decoded, call, decoded.batches)
        call.end()
        return None

    def _answer(
        self, request: Request, decoded: ProduceRequest, failures: list[Failure], answer: Callable[[Answer], None]
    ) -> None:
        answer(
            _hang_up_if_failed(decoded)
            if decoded.acks == ACKS_NONE
            else (run_all(self._write(request, decoded, failures)),)
        )

    async def _produce_in_turns(self, decoding: Steps[ProduceRequest], request: Request) -> Answer:
        """As `produce`, over several turns, for a request with many partitions."""
        decoded = await run_in_turns(decoding, request.turns)
        failures: list[Failure] = []
        completed = asyncio.Event()
        call = self._open(request, decoded, failures, completed.set)
        for start in range(0, len(decoded.batches), PARTITIONS_PER_TURN):
            batches = decoded.batches[start : start + PARTITIONS_PER_TURN]
            self._append(request, decoded, call, batches)
            if len(batches) == PARTITIONS_PER_TURN:
                request.turns.spend(STEP_COST)
                await request.turns.next()
        call.end()
        await completed.wait()
        if decoded.acks == ACKS_NONE:
            return _hang_up_if_failed(decoded)
        return (await run_in_turns(self._write(request, decoded, failures), request.turns),)

    def _open(
        self, request: Request, decoded: ProduceRequest, failures: list[Failure], on_end: Callable[[], None]
    ) -> ProduceCall:
        # acks=1 is the default of several clients, so only a topic's setting shows that somebody accepts a loss.
        topic_decides = decoded.acks == ACKS_LEADER and not decoded.transactional_id
        return self._produce.open(
            request.caller,
            partial(self._record_error, request.presence, request.version, failures),
            on_end,
            acks_all=None if topic_decides else decoded.acks != ACKS_NONE,
            timeout_ms=max(decoded.timeout_ms, 0),
            transactional_id=decoded.transactional_id,
            is_announced=request.version < IMPLICIT_ADD_PARTITIONS_VERSION,
        )

    def _append(
        self, request: Request, decoded: ProduceRequest, call: ProduceCall, batches: list[IncomingBatch]
    ) -> None:
        if request.presence is not None:
            request.presence.gaps.note_batches(batches)
        if request.over_quota is not None:
            # Clients retry this code; Kafka never returns THROTTLING_QUOTA_EXCEEDED for Produce.
            _refuse(call, batches, NotEnoughReplicas(request.over_quota.message))
        elif not ACKS_ALL <= decoded.acks <= ACKS_LEADER:
            _refuse(call, batches, InvalidRequiredAcks(acks=decoded.acks))
        else:
            if decoded.has_unknown_topic:
                message = "unknown topic id; the topic does not exist, or this broker has not learned of it yet"
                _refuse(call, [batch for batch in batches if not batch.topic], UnknownTopicId(message))
                batches = [batch for batch in batches if batch.topic]
            self._produce.append(call, batches, _restate)

    def _record_error(
        self,
        presence: Presence | None,
        version: int,
        failures: list[Failure],
        batch: IncomingBatch,
        error: LogClusterError,
    ) -> None:
        """Record the error of one partition."""
        code, message = produce_error_code(error, version), error.message
        if batch.previous is not None and batch.previous.error_code == UnknownProducerId.code:
            # librdkafka would keep a retriable batch, and its commit would wait for it instead of failing.
            # ablation reuse-fails-later-batches: skip
            code = UnknownProducerId.code
        if batch.attempt is not None:
            batch.attempt.error_code = code
        if presence is not None:
            code = presence.gaps.code_for((batch.topic_id or batch.topic, batch.partition), code)
        if batch.topic_id and isinstance(error, TopicAuthorizationFailed):
            message = message_without_name(error, AclOperation.WRITE)  # the client may know only the ID
        invalid_records = record_errors(batch.data, error, self._turns) if batch.data else []
        batch.part = Failure(code, message, leader_of(error), invalid_records)
        failures.append(batch.part)

    def _write(self, request: Request, decoded: ProduceRequest, failures: list[Failure]) -> Steps[bytes]:
        leaders = self._brokers.seen_by(request.caller).leaders(failures) if failures else ()
        return write_produced(decoded.topics, request.version, leaders, request.throttle_ms)


def _refuse(call: ProduceCall, batches: list[IncomingBatch], error: LogClusterError) -> None:
    for batch in batches:
        call.refuse(batch, error)


def _restate(batch: IncomingBatch, error: LogClusterError) -> LogClusterError:
    """Validation refuses anything but one batch of format 2. Kafka reports that as `INVALID_RECORD`."""
    if len(batch.data) < _BATCH_START.size:
        return InvalidRecord("Produce requests must have a record batch for each partition")
    _offset, size_bytes, _epoch, magic = _BATCH_START.unpack_from(batch.data)
    if magic != MAGIC:
        return InvalidRecord(
            f"Produce requests may only contain record batches with magic version {MAGIC}, not {magic}"
        )
    if size_bytes + _LOG_OVERHEAD_BYTES < len(batch.data):
        return InvalidRecord("Produce requests may only contain one record batch per partition")
    return error


def _hang_up_if_failed(decoded: ProduceRequest) -> HangUp | None:
    """With `acks=0` there is no response, so a failure closes the connection."""
    for batch in decoded.batches:
        if batch.part is not None:
            where = f"{batch.topic}-{batch.partition}"
            return HangUp(f"a Produce request with acks=0 failed for {where}: {batch.part.message}")
    return None
