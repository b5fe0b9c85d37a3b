"""The produce path: validates a batch, appends it on the leader, and waits for the requested acknowledgements.

A listener opens a `ProduceCall`, adds batches one by one, and ends it. Everything from finding the partition to
appending is synchronous, and batches that take longer to validate keep their position (`batch_checks`), so the
requests of one connection are appended in order. Batches remain opaque bytes; typed records are packed into a
batch here. An error applies only to its partition. An appended batch never gets a definite error (P9).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final, Generic, TypeVar

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.new_logs import NewLogs
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.append_batcher import NEW_LOG_COST, AppendBatcher, Place, Produced
from logcluster.broker.requests.batch_checks import BatchChecks, CheckedBatch, Prepare, producer_of
from logcluster.broker.requests.batch_keys import watch_keys
from logcluster.broker.requests.partitions import NamesPartition, PartitionFinder, find_partition
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.broker.requests.transactional_batches import (
    WAITING_SIZE_BYTES_MAX,
    TransactionJoiner,
    check_transactional,
)
from logcluster.broker.requests.typed_records import NewRecords, ProducerSequence, fill_in_steps
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    InvalidProducerEpoch,
    InvalidRequest,
    LogClusterError,
    NotLeaderOrFollower,
    OutOfOrderSequenceNumber,
    RequestTimedOut,
    UnknownServerError,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, DEADLINE_MS_MAX, REQUEST_DEADLINE_MS_DEFAULT
from logcluster.model.probes import probe
from logcluster.model.transactions import is_token
from logcluster.record.batch import BatchHeader, validate_batch
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression, codec_for_topic
from logcluster.record.header import TRANSACTIONAL_FLAG
from logcluster.record.header_filter import HeaderFilter
from logcluster.record.steps import KeyWatch
from logcluster.record.timestamps import times_in_header
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns

_WRITE_TOPIC: Final = Operation.WRITE_TOPIC
"""A member of an enum takes long to look up."""


BRIEF_RECORDS_MAX: Final = 64
"""Of a batch that does not wait behind the first batches of thousands of logs."""

Part = TypeVar("Part")
Report = Callable[[Part, Produced | None, LogClusterError | None], None]
"""Told where a batch was written, at once; and what went wrong, if anything does, before or after that."""


class ProduceCall(Generic[Part]):
    """One produce request, whose partitions complete in any order. Created by `ProduceHandler.open`.

    `Part` is the listener's handle for the batch of a partition: its part of the response.
    """

    __slots__ = (
        "_errors",
        "_handler",
        "acks_all",
        "caller",
        "count",
        "deadline_ms",
        "ended",
        "follows_failure",
        "is_announced",
        "report",
        "size_bytes",
        "transactional_id",
    )

    def __init__(
        self,
        handler: ProduceHandler,
        caller: Caller,
        report: Report[Part],
        ended: Callable[[], None],
        acks_all: bool,
        deadline_ms: int,
        transactional_id: str,
        is_announced: bool,
        follows_failure: Callable[[Part], bool] | None,
    ) -> None:
        self.caller = caller
        self.transactional_id = transactional_id
        self.is_announced = is_announced
        self.follows_failure = follows_failure
        self.report = report
        self.acks_all = acks_all
        self.deadline_ms = deadline_ms
        self.count = 1
        """Partitions that are not settled, and one for the request while it is being taken in."""
        self.size_bytes = 0
        """Of the records that were taken in, for quotas."""
        self._handler = handler
        self._errors = handler.errors
        self.ended = ended

    def append(
        self, item: NamesPartition, batch: bytes | NewRecords, part: Part, *, leader_epoch: int | None = None
    ) -> None:
        """Append a batch, or records that are none yet, to one partition.

        Args:
            leader_epoch: in which the client believes; None: any.
        """
        try:
            self._handler.take(self, item, batch, part, leader_epoch)
        except LogClusterError as error:
            self.refuse(part, error)

    def refuse(self, part: Part, error: LogClusterError) -> None:
        """A partition gets an error; that does not settle it."""
        self._errors[type(error).__name__] += 1
        self.report(part, None, error)

    def settle(self, part: Part, error: LogClusterError | None) -> None:
        """One partition is committed, or its outcome is unknown."""
        if error is not None:
            self.refuse(part, error)
        self.end()

    def end(self) -> None:
        """One partition is settled; or, said by the listener, no more of them follow."""
        self.count -= 1
        if not self.count:
            self.ended()


class ProduceHandler:
    """Serves produce requests. `close` abandons the batches that are not appended yet.

    Args:
        turns: the budget that all long-running work on this event loop shares.
        deep_check: validate every record of each batch, not only its header and checksum.
        joiner: adds partitions to transactions; if None, transactional batches are refused.
        new_logs: creates the files of many logs together; if None, the first batch of each log does.
        end_turn: see `AppendBatcher`.
    """

    def __init__(  # noqa: PLR0913 - the services of a node
        self,
        partitions: PartitionFinder,
        *,
        clock: Clock,
        disk: DiskExecutor,
        turns: LoopBudget | None = None,
        deep_check: bool = True,
        access: Access,
        storage: StorageQuotas | None = None,
        joiner: TransactionJoiner | None = None,
        new_logs: NewLogs | None = None,
        end_turn: Callable[[], None] | None = None,
        producers: ProducerBudget | None = None,
    ) -> None:
        self._partitions = partitions
        self._new_logs = new_logs
        self.may_be_replaced: Callable[[TopicIdPartition], bool] = lambda _: False
        """See `Isolation.may_be_replaced`."""
        self._joiner = joiner or TransactionJoiner(None, clock=clock)
        self._access = access
        self._storage = storage or StorageQuotas(tuple)
        self._clock = clock
        self._disk = disk
        turns = turns or LoopBudget()
        self._checks = BatchChecks(disk=disk, turns=turns, is_deep=deep_check)
        self._appends = AppendBatcher(clock=clock, turns=turns, end_turn=end_turn, producers=producers)
        self.errors: Counter[str] = Counter()
        """Partitions that were refused, by the error's name."""

    def set_deep_check(self, deep_check: bool) -> None:
        """Start or stop validating every record."""
        self._checks.is_deep = deep_check

    async def close(self) -> None:
        """Give up what is not appended yet."""
        await self._checks.close()
        await self._joiner.close()

    def open(
        self,
        caller: Caller,
        report: Report[Part],
        ended: Callable[[], None],
        *,
        acks_all: bool,
        timeout_ms: int = 0,
        transactional_id: str = "",
        is_announced: bool = False,
        follows_failure: Callable[[Part], bool] | None = None,
    ) -> ProduceCall[Part]:
        """Begin a request.

        Args:
            ended: called once, when all of it is settled, perhaps before `ProduceCall.end` returns.
            acks_all: settle a batch when every in-sync replica has it; otherwise as soon as it is appended here.
            timeout_ms: how long the replicas may take; 0: the default.
            transactional_id: whose transaction the batches belong to; empty: to none.
            is_announced: the producer has told the coordinator of the partitions; see `TransactionJoiner.join`.
            follows_failure: whether the batch before this one has failed; for clients that pipeline their first ones.
        """
        timeout_ms = min(timeout_ms or REQUEST_DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX)
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        # Without names, which take as long as the rest.
        return ProduceCall(
            self, caller, report, ended, acks_all, deadline_ms, transactional_id, is_announced, follows_failure
        )

    def take(
        self,
        call: ProduceCall[Part],
        item: NamesPartition,
        batch: bytes | NewRecords,
        part: Part,
        leader_epoch: int | None,
    ) -> None:
        """Append now, or have the batch wait until its records have been looked at; see `ProduceCall.append`."""
        place = self._appends.places.get((id(call.caller), item.topic, item.partition, item.topic_id))
        if place is None:
            place = self._find_place(call.caller, item, call.transactional_id)
        partition, leadership = place.partition, place.leadership
        if leader_epoch is not None and leader_epoch != leadership.leader_epoch:
            leadership = partition.require_leader(leader_epoch)
        if not call.acks_all and self.may_be_replaced(partition.topic_id_partition):
            raise NotLeaderOrFollower("the leader is cut off from the other brokers, and would lose the records")
        if isinstance(batch, bytes):
            if not batch:
                raise InvalidRequest("a produce request must contain a batch or at least one record")
            size_bytes = len(batch)
            call.size_bytes += size_bytes
            header = validate_batch(batch, size_bytes_max=leadership.replica.config.max_message_bytes)
            if header.attributes & TRANSACTIONAL_FLAG or call.transactional_id:
                self._take_transactional(call, partition, batch, header, part, leader_epoch)
                return
            producer_id = header.producer_id
            keys = KeyWatch() if place.watches_keys else None
            outcome = self._check(batch, header, leadership.replica, keys, is_new=place.is_new)
        else:
            if call.transactional_id:
                raise InvalidRequest("transactional records must be sent as a record batch")
            size_bytes, is_small = batch.measure()
            call.size_bytes += size_bytes
            producer = batch.producer()
            producer_id = producer.producer_id
            outcome = self._check_records(batch, producer, leadership.replica, is_small=is_small)
        if place.header_filter is not None:
            outcome = self._filtered(outcome, place.header_filter, leadership.replica)
        if isinstance(outcome, CheckedBatch):
            if place.is_new:
                place.is_new = False
                self._checks.turns.spend(NEW_LOG_COST)
            call.count += 1
            place.waiting.append((outcome, call, part, leader_epoch))
            return
        go_on = partial(self._go_on, partition, leader_epoch, call, part)
        self._checks.later(
            producer_of(partition.replica, producer_id),
            outcome,
            go_on,
            size_bytes=size_bytes,
            user=call.caller.principal,
        )
        call.count += 1

    def _find_place(self, caller: Caller, item: NamesPartition, transactional_id: str) -> Place:
        """Where the caller's batches for a partition go in this turn, if it may write there and this broker leads."""
        self._access.check(caller, _WRITE_TOPIC, item.topic)
        if self._storage.is_closing:
            self._storage.check(item.topic, has_waited=caller.is_node or is_token(transactional_id))
        partition = find_partition(self._partitions, item)
        partition.require_leader()
        place = self._appends.open_place(caller, item, partition)
        place.header_filter = self._access.header_filter(caller, item.topic)
        return place

    def _filtered(
        self, outcome: CheckedBatch | Prepare, header_filter: HeaderFilter, replica: Replica
    ) -> CheckedBatch | Prepare:
        if isinstance(outcome, CheckedBatch):
            with contextlib.suppress(InvalidProducerEpoch, OutOfOrderSequenceNumber):
                if replica.holds(outcome.header):  # a retry is not appended, and must not be refused (P9)
                    return outcome
        return self._checks.filtered(outcome, header_filter)

    def _take_transactional(
        self,
        call: ProduceCall[Part],
        partition: Partition,
        batch: bytes,
        header: BatchHeader,
        part: Part,
        leader_epoch: int | None,
    ) -> None:
        """As `take`; the first batch of a transaction waits for the coordinator, and later ones behind it."""
        check_transactional(header, call.transactional_id, acks_all=call.acks_all)
        self._access.check(call.caller, Operation.WRITE_TRANSACTIONAL_ID, call.transactional_id)
        outcome = self._check(batch, header, partition.replica, watch_keys(partition.replica), is_new=True)
        if (header_filter := self._access.header_filter(call.caller, partition.replica.topic)) is not None:
            outcome = self._filtered(outcome, header_filter, partition.replica)
        if isinstance(outcome, CheckedBatch) and not self._joiner.must_wait(partition, header, call.transactional_id):
            self._append_now(partition, outcome, call, part, leader_epoch)
            return

        async def prepare() -> CheckedBatch:
            checked = outcome if isinstance(outcome, CheckedBatch) else await outcome()
            await self._joiner.join(
                partition,
                leader_epoch,
                header,
                transactional_id=call.transactional_id,
                is_announced=call.is_announced,
                deadline_ms=call.deadline_ms,
            )
            return checked

        go_on = partial(self._go_on, partition, leader_epoch, call, part)
        producer = producer_of(partition.replica, header.producer_id)
        self._checks.later(
            producer,
            prepare,
            go_on,
            size_bytes=len(batch),
            user=call.caller.principal,
            waiting_size_bytes_max=WAITING_SIZE_BYTES_MAX,
        )
        call.count += 1

    def _check(
        self, batch: bytes, header: BatchHeader, replica: Replica, keys: KeyWatch | None, *, is_new: bool
    ) -> CheckedBatch | Prepare:
        """Look at the records of a batch; `is_new` says that its log may have no files yet."""
        checks = self._checks
        outcome: CheckedBatch | Prepare
        is_busy = (checks.turns.is_full or checks.queues) and checks.is_busy(replica, header.producer_id)
        if is_busy or (is_new and self._must_wait_for_files(replica)):
            outcome = partial(self._check_later, batch, header, keys, replica)
        else:
            outcome = checks.begin(batch, header, keys)
        if not isinstance(outcome, CheckedBatch):
            # The order of sequences is judged when the batches before it are appended.
            with contextlib.suppress(InvalidProducerEpoch, OutOfOrderSequenceNumber):
                if replica.holds(header):
                    # A retry of what was checked and appended before must not be refused because much waits (P9).
                    return CheckedBatch(batch, header, times_in_header(header))
        return outcome

    def _must_wait_for_files(self, replica: Replica) -> bool:
        new_logs = self._new_logs
        return new_logs is not None and new_logs.is_busy and not replica.log.files.is_there

    async def _check_later(
        self, batch: bytes, header: BatchHeader, keys: KeyWatch | None, replica: Replica
    ) -> CheckedBatch:
        if self._new_logs is not None and not replica.log.files.is_there:
            await asyncio.shield(self._new_logs.make(replica.log))
        return await self._checks.check(batch, header, keys, is_brief=_is_brief(header, replica))

    def _check_records(
        self, records: NewRecords, producer: ProducerSequence, replica: Replica, *, is_small: bool
    ) -> CheckedBatch | Prepare:
        checks = self._checks
        if checks.is_busy(replica, producer.producer_id) or not is_small:
            return partial(self._pack_in_steps, records, producer, replica)
        batch = self._pack(records, producer, replica)
        return checks.begin(batch, self._validate(batch, replica), watch_keys(replica))

    def _validate(self, batch: bytes, replica: Replica) -> BatchHeader:
        return validate_batch(batch, size_bytes_max=replica.config.max_message_bytes)

    def _go_on(
        self,
        partition: Partition,
        leader_epoch: int | None,
        call: ProduceCall[Part],
        part: Part,
        outcome: CheckedBatch | LogClusterError,
    ) -> None:
        """The records of a batch have been looked at; meanwhile somebody else may lead."""
        try:
            if isinstance(outcome, LogClusterError):
                # Raised here, it would hold this frame and be held by it, and the batch with them.
                call.refuse(part, outcome)
                return
            if self._clock.monotonic_ms() > call.deadline_ms:
                probe("produce.checked_too_late")
                raise RequestTimedOut("the request timed out before the broker could validate the batch")
            self._append_now(partition, outcome, call, part, leader_epoch)
        except LogClusterError as error:
            call.refuse(part, error)
        except Exception:
            call.refuse(part, UnknownServerError("unexpected error; see the broker's log for details"))
            raise
        finally:
            call.end()

    def _append_now(
        self, partition: Partition, checked: CheckedBatch, call: ProduceCall[Part], part: Part, leader_epoch: int | None
    ) -> None:
        """Append behind what came before it, without waiting for more."""
        call.count += 1
        self._appends.append_now(partition, (checked, call, part, leader_epoch))

    def _pack(self, records: NewRecords, producer: ProducerSequence, replica: Replica) -> bytes:
        """Make a batch of a few records.

        Raises:
            MessageTooLarge, InvalidRecord, InvalidTimestamp: see `BatchBuilder`.
        """
        builder = self._builder(replica)
        for cost in fill_in_steps(builder, records, now_ms=stamp_ms(self._clock)):
            self._checks.turns.spend(cost)
        return _build(builder, producer)

    async def _pack_in_steps(self, records: NewRecords, producer: ProducerSequence, replica: Replica) -> CheckedBatch:
        """As `_pack`, for many records, or large ones."""
        turns = self._checks.turns
        builder = self._builder(replica)
        await turns.next()
        await run_in_turns(fill_in_steps(builder, records, now_ms=stamp_ms(self._clock)), turns)
        batch = await self._disk.run(partial(_build, builder, producer))
        return await self._checks.check(batch, self._validate(batch, replica), watch_keys(replica))

    def _builder(self, replica: Replica) -> BatchBuilder:
        codec, limit = codec_for_topic(replica.config.compression_type), replica.config.max_message_bytes
        return BatchBuilder(compression=codec, size_bytes_max=BATCH_SIZE_BYTES_MAX, topic_bytes_max=limit)


def _build(builder: BatchBuilder, producer: ProducerSequence) -> bytes:
    producer_id, producer_epoch, base_sequence = producer
    return builder.build(producer_id=producer_id, producer_epoch=producer_epoch, base_sequence=base_sequence)


def _is_brief(header: BatchHeader, replica: Replica) -> bool:
    """Whether a batch is sure to be written quickly. Compressed, a few records may be anything up to a megabyte."""
    is_small = header.record_count <= BRIEF_RECORDS_MAX and header.codec is Compression.NONE
    return is_small and replica.log.files.is_there
