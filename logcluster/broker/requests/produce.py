"""The produce path: validates a batch, appends it on the leader, and waits for the requested acknowledgements.

A listener opens a `ProduceCall`, appends its batches, and ends it. Everything from finding the partition to
appending is synchronous, and batches that take longer to validate keep their position (`batch_checks`), so the
requests of one connection are appended in order. Batches remain opaque bytes; typed records are packed into a
batch here. An error applies only to its partition. An appended batch never gets a definite error (P9).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.new_logs import NewLogs
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.append_batcher import NEW_LOG_COST, AppendBatcher, Target
from logcluster.broker.requests.batch_checks import BatchChecks, Prepare, producer_of
from logcluster.broker.requests.batch_keys import watch_keys
from logcluster.broker.requests.partitions import PartitionFinder, find_partition
from logcluster.broker.requests.produce_call import IncomingBatch, OnAppend, OnError, ProduceCall
from logcluster.broker.requests.refused_batches import RefusalReporter
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.broker.requests.transactional_batches import (
    WAITING_SIZE_BYTES_MAX,
    TransactionJoiner,
    check_transactional,
)
from logcluster.broker.requests.typed_records import NewRecords, ProducerSequence, fill_in_steps
from logcluster.core.metadata.expansions import is_outdated
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    FencedLeaderEpoch,
    InvalidProducerEpoch,
    InvalidRequest,
    LeaderNotAvailable,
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
from logcluster.runtime.turn_end import TurnEnd

_WRITE_TRANSACTIONAL_ID: Final = Operation.WRITE_TRANSACTIONAL_ID
_WRITE_TOPIC: Final = Operation.WRITE_TOPIC
"""A member of an enum takes long to look up."""


BRIEF_RECORDS_MAX: Final = 64
"""Of a batch that does not wait behind the first batches of thousands of logs."""


class ProduceHandler:
    """Serves produce requests. `close` abandons the batches that are not appended yet.

    Args:
        image: returns the newest metadata.
        turns: the budget that all long-running work on this event loop shares.
        deep_check: validate every record of each batch, not only its header and checksum.
        joiner: adds partitions to transactions; if None, transactional batches are refused.
        refusals: tells coordinators of the transactional batches that are refused.
        new_logs: creates the files of many logs together; if None, the first batch of each log does.
        turn_end: see `AppendBatcher`.
        may_be_replaced: see `Isolation.may_be_replaced`.
    """

    def __init__(  # noqa: PLR0913 - the services of a node
        self,
        partitions: PartitionFinder,
        *,
        image: Callable[[], MetadataImage],
        clock: Clock,
        disk: DiskExecutor,
        turns: LoopBudget | None = None,
        deep_check: bool = True,
        access: Access,
        storage: StorageQuotas | None = None,
        joiner: TransactionJoiner | None = None,
        refusals: RefusalReporter | None = None,
        new_logs: NewLogs | None = None,
        turn_end: TurnEnd | None = None,
        producers: ProducerBudget | None = None,
        may_be_replaced: Callable[[TopicIdPartition], bool] = lambda _: False,
    ) -> None:
        self._partitions = partitions
        self._new_logs = new_logs
        self._image = image
        self._may_be_replaced = may_be_replaced
        self.is_held: Callable[[str], bool] = lambda _: False
        """See `LogTopics.is_held`."""
        self._joiner = joiner or TransactionJoiner(None, clock=clock)
        self._refusals = refusals
        self._note_refusal = None if refusals is None else refusals.note
        self._access = access
        self._storage = storage or StorageQuotas(tuple)
        self._clock = clock
        self._disk = disk
        turns = turns or LoopBudget()
        self._checks = BatchChecks(disk=disk, turns=turns, is_deep=deep_check)
        self._appends = AppendBatcher(clock=clock, turn_end=turn_end or TurnEnd(), producers=producers)
        self.errors: Counter[str] = Counter()
        """Partitions that were refused, by the error's name."""

    def set_deep_check(self, deep_check: bool) -> None:
        """Start or stop validating every record."""
        self._checks.is_deep = deep_check

    async def close(self) -> None:
        """Give up what is not appended yet."""
        await self._checks.close()
        await self._joiner.close()
        if self._refusals is not None:
            await self._refusals.close()

    def open(
        self,
        caller: Caller,
        on_error: OnError,
        on_end: Callable[[], None],
        *,
        acks_all: bool | None,
        timeout_ms: int = 0,
        transactional_id: str = "",
        is_announced: bool = False,
        on_append: OnAppend | None = None,
    ) -> ProduceCall:
        """Begin a request.

        Args:
            on_error: called as soon as a batch fails, before or after its append.
            on_end: called once, when all of it is settled, perhaps before `ProduceCall.end` returns.
            acks_all: settle a batch when every in-sync replica has it; otherwise as soon as it is appended here.
                None means the former, except in topics with `leader.acks.enable`.
            timeout_ms: how long the replicas may take; 0: the default.
            transactional_id: whose transaction the batches belong to; empty: to none.
            is_announced: the producer has told the coordinator of the partitions; see `TransactionJoiner.join`.
            on_append: called as soon as a batch has its `position`.
        """
        timeout_ms = DEADLINE_MS_MAX if timeout_ms > DEADLINE_MS_MAX else timeout_ms or REQUEST_DEADLINE_MS_DEFAULT
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        # Without names, which take as long as the rest.
        return ProduceCall(
            caller,
            on_append,
            on_error,
            on_end,
            acks_all,
            deadline_ms,
            transactional_id,
            is_announced,
            self.errors,
            self._note_refusal,
        )

    def append(
        self,
        call: ProduceCall,
        batches: Iterable[IncomingBatch],
        restate: Callable[[IncomingBatch, LogClusterError], LogClusterError] | None = None,
    ) -> None:
        """Append batches in order. A long request passes some of its batches in each turn.

        Consecutive batches of a topic share one authorization, and so do a caller's batches for one partition in
        one round.

        Args:
            restate: returns the protocol's own error for a batch that is refused on arrival.
        """
        caller, appends = call.caller, self._appends
        allowed_topic: str | None = None
        header_filter: HeaderFilter | None = None
        for batch in batches:
            topic = batch.topic
            try:
                key = id(caller), topic, batch.partition, batch.topic_id
                target = appends.targets.get(key)
                if target is None and topic != allowed_topic:
                    self._access.check(caller, _WRITE_TOPIC, topic)
                    header_filter, allowed_topic = self._access.header_filter(caller, topic), topic
                if self._storage.is_closing:
                    self._storage.check(topic, has_waited=caller.is_node or is_token(call.transactional_id))
                if target is None:
                    partition = find_partition(self._partitions, batch)
                    target = partition, header_filter, partition.replica.config.is_compacted, caller
                self.take(call, batch, target)
                if appends.waiting:
                    appends.targets[key] = target
            except LogClusterError as error:
                call.refuse(batch, error if restate is None else restate(batch, error))

    def take(self, call: ProduceCall, batch: IncomingBatch, target: Target) -> None:
        """Add an authorized batch to this round, or queue it until its records are validated."""
        partition, header_filter, is_compacted, _ = target
        leadership = partition.require_leader(batch.leader_epoch)
        replica = leadership.replica
        batch.acks_all = acks_all = not replica.config.leader_acks_enable if call.acks_all is None else call.acks_all
        if not acks_all and self._may_be_replaced(partition.topic_id_partition):
            raise NotLeaderOrFollower("the leader is cut off from the other brokers, and would lose the records")
        batch.call = call
        batch.keys = KeyWatch() if is_compacted else None
        log = replica.log
        is_new = log.log_end_offset == log.log_start_offset and self._appends.creates_log(partition)
        if batch.records is None:
            size_bytes = len(batch.data)
            if not size_bytes:
                raise InvalidRequest("a produce request must contain a batch or at least one record")
            call.size_bytes += size_bytes
            batch.header = header = validate_batch(batch.data, size_bytes_max=replica.config.max_message_bytes)
            if header.attributes & TRANSACTIONAL_FLAG or call.transactional_id:
                check_transactional(header, call.transactional_id, acks_all=acks_all)
                self._access.check(call.caller, _WRITE_TRANSACTIONAL_ID, call.transactional_id)
            if batch.partition_count:
                self._check_partition_count(batch, leadership)
            producer_id = header.producer_id
            rest = self._check(batch, replica, is_new)
        else:
            if call.transactional_id:
                raise InvalidRequest("transactional records must be sent as a record batch")
            records = batch.records
            batch.records = None
            size_bytes, is_small = records.measure()
            call.size_bytes += size_bytes
            producer = records.producer()
            producer_id = producer.producer_id
            rest = self._check_records(batch, records, producer, replica, is_small=is_small)
        if header_filter is not None:
            rest = self._filtered(batch, rest, header_filter, replica)
        if call.transactional_id:
            rest = self._joined(partition, batch, rest)
        if rest is None:
            if is_new:
                self._checks.turns.spend(NEW_LOG_COST)
            self._appends.add(partition, batch)
        else:
            self._checks.later(
                producer_of(replica, producer_id),
                rest,
                partial(self._go_on, partition, batch),
                size_bytes=size_bytes,
                user=call.caller.principal,
                waiting_size_bytes_max=WAITING_SIZE_BYTES_MAX if call.transactional_id else None,
            )
        call.count += 1

    def _check_partition_count(self, batch: IncomingBatch, leadership: Leadership) -> None:
        """Refuse keys that were mapped for the other side of a boundary. The append checks the epoch again."""
        replica = leadership.replica
        topic = self._image().topics.get(replica.topic_id)
        if topic is None or not topic.expansions or batch.leader_epoch is None:
            return
        is_transactional = bool(batch.call.transactional_id)
        if is_outdated(topic.expansions, replica.index, batch.leader_epoch, batch.partition_count):
            # `holds` raises for a stale epoch or sequence: a late attempt of a `Send` must not be mapped again. In a
            # transaction, that error would be reported to the coordinator.
            if not (_is_retry(batch, replica) if is_transactional else replica.holds(batch.header)):
                # ablation misrouted-after-truncation: False
                if not (is_transactional or leadership.state.is_followed):
                    raise LeaderNotAvailable("a follower that may become the leader may still have an earlier attempt")
                raise FencedLeaderEpoch(
                    f"topic {topic.name!r} has more than {batch.partition_count} partitions, so its keys have moved",
                    outdated_count=batch.partition_count,
                )
        # A transaction is not held, because the pause waits for its end.
        elif self.is_held(topic.name) and not is_transactional and not _is_retry(batch, replica):
            raise LeaderNotAvailable(f"topic {topic.name!r} is paused until its earlier MQTT messages have been read")

    def _filtered(
        self, batch: IncomingBatch, rest: Prepare | None, header_filter: HeaderFilter, replica: Replica
    ) -> Prepare | None:
        if rest is None and _is_retry(batch, replica):  # it is not appended, and must not be refused (P9)
            return None
        return self._checks.filtered(batch, rest, header_filter)

    def _joined(self, partition: Partition, batch: IncomingBatch, rest: Prepare | None) -> Prepare | None:
        """The first batch of a transaction also waits for the coordinator, and later ones behind it."""
        if rest is not None or self._joiner.must_wait(partition, batch.header, batch.call.transactional_id):
            return partial(self._join, partition, batch, rest)
        # A new leadership knows nothing of the enrolment, and would fail the transaction instead of asking for a retry.
        batch.leader_epoch = partition.role.leader_epoch
        return None

    async def _join(self, partition: Partition, batch: IncomingBatch, rest: Prepare | None) -> None:
        if rest is not None:
            await rest()
        await self._joiner.join(
            partition,
            batch.leader_epoch,
            batch.header,
            transactional_id=batch.call.transactional_id,
            is_announced=batch.call.is_announced,
            deadline_ms=batch.call.deadline_ms,
        )

    def _check(self, batch: IncomingBatch, replica: Replica, is_new: bool) -> Prepare | None:
        """Validate the records of a batch, or return the remaining work. If `is_new`, its log may have no files."""
        checks = self._checks
        rest: Prepare | None
        is_busy = (checks.turns.is_full or checks.queues) and checks.is_busy(replica, batch.header.producer_id)
        if is_busy or (is_new and self._must_wait_for_files(replica)):
            rest = partial(self._check_later, batch, replica)
        else:
            rest = checks.begin(batch)
        if rest is not None and _is_retry(batch, replica):
            # A retry of what was checked and appended before must not be refused because much waits (P9).
            batch.times, batch.keys = times_in_header(batch.header), None
            return None
        return rest

    def _must_wait_for_files(self, replica: Replica) -> bool:
        new_logs = self._new_logs
        return new_logs is not None and new_logs.is_busy and not replica.log.files.is_there

    async def _check_later(self, batch: IncomingBatch, replica: Replica) -> None:
        if self._new_logs is not None and not replica.log.files.is_there:
            await asyncio.shield(self._new_logs.make(replica.log))
        await self._checks.check(batch, is_brief=_is_brief(batch.header, replica))

    def _check_records(
        self, batch: IncomingBatch, records: NewRecords, producer: ProducerSequence, replica: Replica, *, is_small: bool
    ) -> Prepare | None:
        if self._checks.is_busy(replica, producer.producer_id) or not is_small:
            return partial(self._pack_in_steps, batch, records, producer, replica)
        _set_packed(batch, self._pack(records, producer, replica), replica)
        return self._checks.begin(batch)

    def _go_on(self, partition: Partition, batch: IncomingBatch, refusal: LogClusterError | None) -> None:
        """Append a batch that has waited for its validation. The leader may have changed meanwhile."""
        call = batch.call
        try:
            if refusal is not None:
                # Raised here, it would hold this frame and be held by it, and the batch with them.
                call.refuse(batch, refusal)
                return
            if self._clock.monotonic_ms() > call.deadline_ms:
                probe("produce.checked_too_late")
                raise RequestTimedOut("the request timed out before the broker could validate the batch")
            self._append_now(partition, batch)
        except LogClusterError as error:
            call.refuse(batch, error)
        except Exception:
            call.refuse(batch, UnknownServerError("unexpected error; see the broker's log for details"))
            raise
        finally:
            call.end()

    def _append_now(self, partition: Partition, batch: IncomingBatch) -> None:
        """Append behind what came before it, without waiting for more."""
        if self._appends.creates_log(partition):
            self._checks.turns.spend(NEW_LOG_COST)
        batch.call.count += 1
        self._appends.append_now(partition, batch)

    def _pack(self, records: NewRecords, producer: ProducerSequence, replica: Replica) -> bytes:
        """Make a batch of a few records.

        Raises:
            MessageTooLarge, InvalidRecord, InvalidTimestamp: see `BatchBuilder`.
        """
        builder = self._builder(replica)
        for cost in fill_in_steps(builder, records, now_ms=stamp_ms(self._clock)):
            self._checks.turns.spend(cost)
        return _build(builder, producer)

    async def _pack_in_steps(
        self, batch: IncomingBatch, records: NewRecords, producer: ProducerSequence, replica: Replica
    ) -> None:
        """As `_pack`, for many records, or large ones."""
        turns = self._checks.turns
        builder = self._builder(replica)
        await turns.next()
        await run_in_turns(fill_in_steps(builder, records, now_ms=stamp_ms(self._clock)), turns)
        _set_packed(batch, await self._disk.run(partial(_build, builder, producer)), replica)
        await self._checks.check(batch)

    def _builder(self, replica: Replica) -> BatchBuilder:
        codec, limit = codec_for_topic(replica.config.compression_type), replica.config.max_message_bytes
        return BatchBuilder(compression=codec, size_bytes_max=BATCH_SIZE_BYTES_MAX, topic_bytes_max=limit)


def _is_retry(batch: IncomingBatch, replica: Replica) -> bool:
    try:
        return replica.holds(batch.header)
    except InvalidProducerEpoch, OutOfOrderSequenceNumber:
        return False  # judged when the batches before it have been appended


def _set_packed(batch: IncomingBatch, data: bytes, replica: Replica) -> None:
    batch.data, batch.header = data, validate_batch(data, size_bytes_max=replica.config.max_message_bytes)
    batch.keys = watch_keys(replica)


def _build(builder: BatchBuilder, producer: ProducerSequence) -> bytes:
    producer_id, producer_epoch, base_sequence = producer
    return builder.build(producer_id=producer_id, producer_epoch=producer_epoch, base_sequence=base_sequence)


def _is_brief(header: BatchHeader, replica: Replica) -> bool:
    """Whether a batch is sure to be written quickly. Compressed, a few records may be anything up to a megabyte."""
    is_small = header.record_count <= BRIEF_RECORDS_MAX and header.codec is Compression.NONE
    return is_small and replica.log.files.is_there
