"""Validates the outputs and inputs of one `Transact` call, and writes them into its transaction."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.leases import LeaseRequests
from logcluster.broker.requests.typed_records import RECORD_COST
from logcluster.core.metadata.image import TopicImage
from logcluster.model import errors
from logcluster.model.backoff import Backoff
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.steps import Steps
from logcluster.protocols.grpc.messaging.appending import Appender, Writer
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.batches import RECORDS_MAX, Batch, check_count, pack
from logcluster.protocols.grpc.messaging.core.producer_tokens import CALL_SIZE_BYTES_MAX, layout_of
from logcluster.protocols.grpc.messaging.cursors import Cursor, cursor_of
from logcluster.protocols.grpc.messaging.transacting_coordinators import Coordinators
from logcluster.protocols.grpc.messaging.transacting_tokens import Token
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.gen.logcluster.v1 import groups_pb2, messaging_pb2 as pb
from logcluster.wire.transaction_identity import transaction_to_message

ACKNOWLEDGEMENTS_MAX: Final = 100_000
"""The largest window of a subscription."""
RECEIPTS_MAX: Final = 1_000
PENDING_WAIT_MS: Final = 1_000
"""How long an offset waits for another transaction, which may in turn be waiting for this one."""
_CALLS_MAX: Final = 16
_TOPIC_COST: Final = 40
_LOSSES: Final = (
    errors.UnknownMemberId,
    errors.FencedMemberEpoch,
    errors.StaleMemberEpoch,
    errors.PartitionNotAssigned,
    errors.OffsetOutOfRange,
    errors.UnknownTopicId,
    errors.UnknownTopicOrPartition,
)


class Writes:
    """Call `prepare`, and then `write` once.

    Attributes:
        loss: why the client no longer holds an input.
    """

    def __init__(self, backend: Backend, leases: LeaseRequests, caller: Caller, token: Token) -> None:
        self.loss: LogClusterError | None = None
        self._backend, self._leases, self._caller, self._token = backend, leases, caller, token
        self._outputs: list[tuple[TopicImage, dict[int, list[Batch]]]] = []
        self._commits: dict[tuple[str, str, int, str], list[groups_pb2.OffsetCommit]] = {}
        self._receipts: dict[tuple[str, str], dict[str, None]] = {}
        self._appenders: list[Appender] = []

    @property
    def is_empty(self) -> bool:
        return not (self._commits or self._receipts or any(self._batches()))

    @property
    def stored_count(self) -> int:
        return sum(batch.is_stored for batch in self._batches())

    @property
    def throttle_ms(self) -> int:
        return max((appender.throttle_ms for appender in self._appenders), default=0)

    @property
    def obstacle(self) -> LogClusterError | None:
        """Why an output is not stored yet. A permanent error comes first."""
        found = (batch.error for batch in self._batches() if batch.error is not None)
        return min(found, key=lambda error: (error.retriable, not error.definite), default=None)

    def _batches(self) -> Iterator[Batch]:
        return (batch for _, batches in self._outputs for queue in batches.values() for batch in queue)

    async def prepare(self, request: pb.TransactRequest) -> None:
        """Validate and authorize a request, and pack its records. Nothing is written."""
        for name, items, limit in (
            ("outputs", request.outputs, RECORDS_MAX),
            ("acknowledgements", request.acknowledgements, ACKNOWLEDGEMENTS_MAX),
            ("receipts", request.receipts, RECEIPTS_MAX),
        ):
            if len(items) > limit:
                raise InvalidRequest(f"a transaction can have at most {limit:,} {name}, not {len(items):,}")
        check_count(sum(len(output.records) for output in request.outputs))
        if (size_bytes := sum(output.ByteSize() for output in request.outputs)) > CALL_SIZE_BYTES_MAX:
            raise errors.MessageTooLarge(
                f"the outputs of a transaction can have at most {CALL_SIZE_BYTES_MAX:,} bytes, not {size_bytes:,}",
                hint="use smaller transactions",
            )
        await run_in_turns(self._prepare_offsets(request.acknowledgements), self._backend.turns)
        for receipt in request.receipts:
            self._check_input(receipt.group, receipt.topic)
            self._receipts.setdefault((receipt.group, receipt.topic), {})[receipt.receipt] = None
        by_topic: dict[str, list[pb.OutgoingRecord]] = {}
        for output in request.outputs:
            by_topic.setdefault(output.topic, []).extend(output.records)
        for name, records in by_topic.items():
            await self._prepare_output(name, records)

    def _check_input(self, group: str, topic: str) -> None:
        if not group:
            raise InvalidRequest("an input of a transaction has no group", hint="subscribe with a group")
        self._backend.access.check(self._caller, Operation.READ_GROUP, group)
        self._backend.access.check(self._caller, Operation.READ_TOPIC, topic)

    def _prepare_offsets(self, acknowledgements: Sequence[pb.Acknowledgement]) -> Steps[None]:
        ranges: dict[tuple[str, bytes, int], list[tuple[int, str, Cursor]]] = {}
        for acknowledgement in acknowledgements:
            cursor = cursor_of(acknowledgement)
            one = acknowledgement.offset, acknowledgement.topic, cursor
            ends = ranges.setdefault((cursor.group, cursor.topic_id, cursor.partition), [one, one])
            ends[:] = sorted((*ends, one), key=lambda end: end[0])[::2]
            yield 2 * RECORD_COST
        for ends in ranges.values():
            _, topic, first = ends[0]
            self._check_input(first.group, topic)
            # The last offset replaces the first, which proves that no other transaction has had some of the inputs.
            self._commits.setdefault(
                (first.group, first.member_id, first.member_epoch, first.subscriber_id), []
            ).extend(cursor.offset_commit(topic, offset) for offset, _, cursor in dict.fromkeys(ends))
            yield 4 * RECORD_COST

    async def _prepare_output(self, name: str, records: Sequence[pb.OutgoingRecord]) -> None:
        backend, token = self._backend, self._token
        await backend.turns.begin(_TOPIC_COST)
        topic = await backend.topic(self._caller, Operation.WRITE_TOPIC, name)
        if any(record.deliver_at_ms for record in records):
            raise InvalidRequest("a transaction cannot have delayed records")
        # One partition keeps keyless records in order. Every broker chooses the same, so duplicates are recognized.
        keyless = (token.producer_id + token.producer_epoch) % len(topic.partitions)
        layout = layout_of(topic, rotation=0, call_bytes_max=sys.maxsize)._replace(keyless_partitions=(keyless,))
        now_ms = stamp_ms(backend.clock)
        steps = pack(records, layout, now_ms=now_ms, batches_max=RECORDS_MAX)
        packing = await run_in_turns(steps, backend.turns)
        for index, error in packing.invalid.items():
            raise type(error)(f"record {index} for topic {name!r}: {error.message}", hint=error.hint, **error.facts)
        assert packing.count == len(records)
        self._outputs.append((topic, packing.batches))

    async def write(self) -> None:
        """Return when all is durable and waits for the commit. Cancellation: any of it may be written."""
        coordinators = Coordinators(self._backend, self._caller, timeout_ms=self._token.timeout_ms)
        deadline_ms = self._backend.clock.monotonic_ms() + self._token.timeout_ms
        calls: list[Callable[[], Awaitable[None]]] = [
            *(partial(self._commit, coordinators, *member, offsets) for member, offsets in self._commits.items()),
            *(partial(self._accept, *queue, list(receipts)) for queue, receipts in self._receipts.items()),
            *(partial(self._append, *output, deadline_ms) for output in self._outputs),
        ]
        await fan_out(lambda call: call(), calls, limit=_CALLS_MAX)

    async def _append(self, topic: TopicImage, batches: dict[int, list[Batch]], deadline_ms: int) -> None:
        token = self._token
        writer = Writer(
            self._caller, token.producer_id, token.producer_epoch, token.transactional_id, len(topic.partitions)
        )
        appender = Appender(self._backend, topic, lambda _: writer, {}, deadline_ms=deadline_ms)
        self._appenders.append(appender)
        await appender.append(batches)
        if not all(batch.is_stored for queue in batches.values() for batch in queue):
            raise self.obstacle or errors.RequestTimedOut()

    async def _commit(
        self,
        coordinators: Coordinators,
        group: str,
        member_id: str,
        epoch: int,
        subscriber_id: str,
        offsets: list[groups_pb2.OffsetCommit],
    ) -> None:
        request = groups_pb2.CommitOffsetsRequest(
            group=group,
            member_id=member_id,
            member_epoch=epoch,
            offsets=offsets,
            allow_out_of_range=True,  # the cursors have shown that the records exist
            advance_only=True,
            successor_instance_id=subscriber_id,
            transaction=transaction_to_message(self._token.transaction),
        )
        clock, backoff = self._backend.clock, Backoff(2, 50)
        until_ms = clock.monotonic_ms() + PENDING_WAIT_MS
        try:
            while refusals := await coordinators.commit_offsets(request):
                for refusal in refusals:
                    if not isinstance(refusal, errors.UnstableOffsetCommit) or clock.monotonic_ms() >= until_ms:
                        raise refusal
                await clock.sleep_ms(backoff.next_ms())
        except _LOSSES as error:
            self.loss = error
            raise

    async def _accept(self, group: str, topic: str, receipts: list[str]) -> None:
        if not await self._leases.accept_in_transaction(self._caller, group, topic, receipts, self._token.transaction):
            # ablation messaging-lease-in-transaction: return
            self.loss = errors.InvalidRecordState(f"a lease of group {group!r} on topic {topic!r} has ended")
            raise self.loss
