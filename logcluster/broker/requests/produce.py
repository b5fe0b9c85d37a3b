"""The produce path: validates a batch, appends it on the leader, and waits for the requested acknowledgements.

A listener opens a `ProduceCall`, appends its batches, and ends it. Each batch passes three stages:

1. `ProduceHandler` checks the request on arrival: the caller's rights, the storage quota, the leader, and the batch's
   size, format and records. The listener applies the caller's rate quotas, as its protocol requires.
   Validating a large batch, or adding the partition to a transaction, defers the batch (`batch_checks`).
2. `Admission.admit` checks it against the partition's state, and detects duplicates.
3. `AppendBatcher` writes it, and completes it when it has the requested acknowledgements.

The batches of one producer and partition stay in order through all stages. Batches remain opaque bytes; typed records
are packed into a batch here. An error applies only to its partition.
An attempt that has appended its batch never gets a definite error (guarantee P9 in docs/promises.md).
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
from logcluster.broker.requests.admission import Admission
from logcluster.broker.requests.append_batcher import NEW_LOG_COST, AppendBatcher, Target
from logcluster.broker.requests.batch_checks import BatchChecks, Prepare, client_error, producer_key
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

BRIEF_RECORDS_MAX: Final = 64
"""A batch with at most this many records does not wait while thousands of new logs are created."""


class ProduceHandler:
    """Serves produce requests. `close` abandons the batches that are not appended yet.

    Args:
        image: returns the newest metadata.
        turns: the budget that all long-running work on this event loop shares.
        deep_check: validate every record of each batch, not only its header and checksum.
        joiner: adds partitions to transactions; if None, transactional batches are refused.
        refusals: reports refused transactional batches to their coordinators.
        new_logs: creates the files of many logs together; if None, the first batch of each log does.
        turn_end: see `AppendBatcher`.
        producers: see `Admission`.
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
        self.is_paused: Callable[[str], bool] = lambda _: False
        """Whether a protocol has paused a topic with added partitions, until it has read the older records."""
        self._joiner = joiner or TransactionJoiner(None, clock=clock)
        self._refusals = refusals
        self._access = access
        self._storage = storage or StorageQuotas(tuple)
        self._clock = clock
        self._disk = disk
        turns = turns or LoopBudget()
        self._checks = BatchChecks(disk=disk, turns=turns, is_deep=deep_check)
        self._appends = AppendBatcher(Admission(clock, producers), clock=clock, turn_end=turn_end or TurnEnd())
        self.errors: Counter[str] = Counter()
        """The number of failed batches, by the name of the error."""

    def set_deep_check(self, deep_check: bool) -> None:
        """Start or stop validating every record."""
        self._checks.is_deep = deep_check

    async def close(self) -> None:
        """Abandon the batches that are not appended yet."""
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
            on_end: called once, when all batches are complete, possibly before `ProduceCall.end` returns.
            acks_all: complete a batch when every in-sync replica has it, instead of when the leader has.
                None is Kafka's `acks=1`, which means True except in topics with `leader.acks.enable`.
            timeout_ms: how long the replicas may take; 0 for the default.
            transactional_id: identifies the transaction of the batches; empty if they are not transactional.
            is_announced: the producer has added the partitions to its transaction; see `TransactionJoiner.join`.
            on_append: called as soon as a batch has its `position`.
        """
        timeout_ms = min(timeout_ms, DEADLINE_MS_MAX) or REQUEST_DEADLINE_MS_DEFAULT
        return ProduceCall(
            caller,
            acks_all=acks_all,
            deadline_ms=self._clock.monotonic_ms() + timeout_ms,
            transactional_id=transactional_id,
            is_announced=is_announced,
            on_append=on_append,
            on_error=on_error,
            on_end=on_end,
            on_transactional_error=None if self._refusals is None else self._refusals.note,
            error_counts=self.errors,
        )

    def append(
        self,
        call: ProduceCall,
        batches: Iterable[IncomingBatch],
        restate: Callable[[IncomingBatch, LogClusterError], LogClusterError] | None = None,
    ) -> None:
        """Append batches in order. A large request passes a slice of its batches in each turn.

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
                    self._access.check(caller, Operation.WRITE_TOPIC, topic)
                    header_filter, allowed_topic = self._access.header_filter(caller, topic), topic
                if self._storage.has_exhausted_prefixes:
                    self._storage.check(topic, has_waited=caller.is_node or is_token(call.transactional_id))
                if target is None:
                    target = find_partition(self._partitions, batch), header_filter, caller
                self.receive(call, batch, target)
                if appends.waiting:
                    appends.targets[key] = target
            except LogClusterError as error:
                call.refuse(batch, error if restate is None else restate(batch, error))

    def receive(self, call: ProduceCall, batch: IncomingBatch, target: Target) -> None:  # noqa: C901
        """Validate an authorized batch and add it to this round, or defer it until the remaining work is done.

        It is one function, because each further call adds 2 % to a leader's calls per batch.
        """
        partition, header_filter, _ = target
        leadership = partition.require_leader(batch.leader_epoch)
        replica, log, checks = leadership.replica, partition.log, self._checks
        remaining: Prepare | None
        batch.call = call
        batch.acks_all = not replica.config.leader_acks_enable if call.acks_all is None else call.acks_all
        if not batch.acks_all and self._may_be_replaced(partition.topic_id_partition):
            raise NotLeaderOrFollower("the leader is cut off from the other brokers, and would lose the records")
        batch.keys = KeyWatch() if replica.is_compacted else None
        creates_log = log.log_end_offset == log.log_start_offset and self._appends.creates_log(partition)
        if batch.records is None:
            size_bytes = len(batch.data)
            call.size_bytes += size_bytes
            if not size_bytes:
                raise InvalidRequest("a produce request must contain a batch or at least one record")
            batch.header = header = validate_batch(batch.data, size_bytes_max=replica.config.max_message_bytes)
            producer_id = header.producer_id
            if header.attributes & TRANSACTIONAL_FLAG or call.transactional_id:
                check_transactional(header, call.transactional_id, acks_all=batch.acks_all)
                self._access.check(call.caller, Operation.WRITE_TRANSACTIONAL_ID, call.transactional_id)
            if batch.partition_count:
                self._check_key_mapping(batch, leadership)
            is_busy = (checks.turns.is_full or checks.queues) and checks.is_busy(replica, producer_id)
            if is_busy or (creates_log and self._must_wait_for_files(replica)):
                remaining = partial(self._validate_deferred, batch, replica)
            else:
                remaining = checks.begin(batch)
        else:
            if call.transactional_id:
                raise InvalidRequest("transactional records must be sent as a record batch")
            records, batch.records = batch.records, None
            size_bytes, is_small = records.measure()
            call.size_bytes += size_bytes
            producer = records.producer()
            producer_id = producer.producer_id
            remaining = self._pack_and_validate(batch, records, producer, replica, is_small=is_small)
        if header_filter is not None:
            remaining = self._checks.filtered(batch, remaining, header_filter)
        if remaining is not None and batch.data and _is_duplicate(batch, replica):
            # It will not be appended, and must not be refused by its filter or because too many batches wait (P9).
            batch.times, batch.keys, remaining = times_in_header(batch.header), None, None
        if call.transactional_id:
            remaining = self._with_transaction_join(partition, batch, remaining)
        if remaining is None:
            if creates_log:
                self._checks.turns.spend(NEW_LOG_COST)
            self._appends.add(partition, batch)
        else:
            self._checks.defer(
                producer_key(replica, producer_id),
                remaining,
                partial(self._append_deferred, partition, batch),
                size_bytes=size_bytes,
                user=call.caller.principal,
                waiting_size_bytes_max=WAITING_SIZE_BYTES_MAX if call.transactional_id else None,
            )
        call.pending_count += 1

    def _check_key_mapping(self, batch: IncomingBatch, leadership: Leadership) -> None:
        """Refuse a batch whose keys were mapped to partitions before the topic grew, or while it is paused for that.

        This cannot wait for `Admission.admit`, because adding the partition to a transaction would first fail the
        batches behind a refused one. The result holds until then, since the append checks the leader epoch again.
        """
        replica = leadership.replica
        topic = self._image().topics.get(replica.topic_id)
        if topic is None or not topic.expansions or batch.leader_epoch is None:
            return
        is_transactional = bool(batch.call.transactional_id)
        if is_outdated(topic.expansions, replica.index, batch.leader_epoch, batch.partition_count):
            # `find_duplicate` raises for a stale epoch or sequence, so that a late attempt of a `Send` is not mapped
            # again. In a transaction, that error would be reported to the coordinator.
            if _is_duplicate(batch, replica) if is_transactional else replica.find_duplicate(batch.header):
                return
            # ablation misrouted-after-truncation: False
            if not (is_transactional or leadership.state.is_followed):
                raise LeaderNotAvailable("a follower that may become the leader may still have an earlier attempt")
            raise FencedLeaderEpoch(
                f"topic {topic.name!r} has more than {batch.partition_count} partitions, so its keys have moved",
                outdated_count=batch.partition_count,
            )
        # A transaction is not paused, because the pause waits for its end.
        if self.is_paused(topic.name) and not is_transactional and not _is_duplicate(batch, replica):
            raise LeaderNotAvailable(f"topic {topic.name!r} is paused until its earlier MQTT messages have been read")

    def _must_wait_for_files(self, replica: Replica) -> bool:
        new_logs = self._new_logs
        return new_logs is not None and new_logs.is_busy and not replica.log.files.is_there

    async def _validate_deferred(self, batch: IncomingBatch, replica: Replica) -> None:
        if self._new_logs is not None and not replica.log.files.is_there:
            await asyncio.shield(self._new_logs.make(replica.log))
        await self._checks.check(batch, is_brief=_is_brief(batch.header, replica))

    def _with_transaction_join(
        self, partition: Partition, batch: IncomingBatch, remaining: Prepare | None
    ) -> Prepare | None:
        """Add the call to the coordinator to the remaining work, if the batch may be the first of its transaction."""
        if remaining is not None or self._joiner.must_wait(partition, batch.header, batch.call.transactional_id):
            return partial(self._join_transaction, partition, batch, remaining)
        # A new leadership would not know the enrolment, and would fail the transaction instead of asking for a retry.
        batch.leader_epoch = partition.role.leader_epoch
        return None

    async def _join_transaction(self, partition: Partition, batch: IncomingBatch, remaining: Prepare | None) -> None:
        if remaining is not None:
            await remaining()
        await self._joiner.join(
            partition,
            batch.leader_epoch,
            batch.header,
            transactional_id=batch.call.transactional_id,
            is_announced=batch.call.is_announced,
            deadline_ms=batch.call.deadline_ms,
        )

    def _append_deferred(self, partition: Partition, batch: IncomingBatch, refusal: LogClusterError | None) -> None:
        """Append or refuse a batch whose remaining work is done. The leader may have changed meanwhile."""
        call = batch.call
        try:
            if refusal is not None:
                call.refuse(batch, refusal)
            elif self._clock.monotonic_ms() > call.deadline_ms:
                probe("produce.checked_too_late")
                call.refuse(batch, RequestTimedOut("the request timed out before the broker could validate the batch"))
            else:
                if self._appends.creates_log(partition):
                    self._checks.turns.spend(NEW_LOG_COST)
                call.pending_count += 1
                self._appends.append_now(partition, batch)
        except Exception as error:  # noqa: BLE001 - after a bug, the batch must not appear to be stored
            call.refuse(batch, client_error(error))
        finally:
            call.end()

    def _pack_and_validate(
        self, batch: IncomingBatch, records: NewRecords, producer: ProducerSequence, replica: Replica, *, is_small: bool
    ) -> Prepare | None:
        """Pack typed records into a batch and validate it, if that is quick. Returns the remaining work."""
        if self._checks.is_busy(replica, producer.producer_id) or not is_small:
            return partial(self._pack_in_steps, batch, records, producer, replica)
        _set_packed(batch, self._pack(records, producer, replica), replica)
        return self._checks.begin(batch)

    def _pack(self, records: NewRecords, producer: ProducerSequence, replica: Replica) -> bytes:
        """Build a batch from a few records.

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
        """As `_pack`, for many or large records, over several turns."""
        turns = self._checks.turns
        builder = self._builder(replica)
        await turns.next()
        await run_in_turns(fill_in_steps(builder, records, now_ms=stamp_ms(self._clock)), turns)
        _set_packed(batch, await self._disk.run(partial(_build, builder, producer)), replica)
        await self._checks.check(batch)

    def _builder(self, replica: Replica) -> BatchBuilder:
        codec, limit = codec_for_topic(replica.config.compression_type), replica.config.max_message_bytes
        return BatchBuilder(compression=codec, size_bytes_max=BATCH_SIZE_BYTES_MAX, topic_bytes_max=limit)


def _is_duplicate(batch: IncomingBatch, replica: Replica) -> bool:
    try:
        return replica.find_duplicate(batch.header) is not None
    except InvalidProducerEpoch, OutOfOrderSequenceNumber:
        return False  # `Admission.admit` decides, after the batches before it are appended


def _set_packed(batch: IncomingBatch, data: bytes, replica: Replica) -> None:
    batch.data, batch.header = data, validate_batch(data, size_bytes_max=replica.config.max_message_bytes)
    batch.keys = KeyWatch() if replica.is_compacted else None


def _build(builder: BatchBuilder, producer: ProducerSequence) -> bytes:
    producer_id, producer_epoch, base_sequence = producer
    return builder.build(producer_id=producer_id, producer_epoch=producer_epoch, base_sequence=base_sequence)


def _is_brief(header: BatchHeader, replica: Replica) -> bool:
    """Whether a batch is certain to be processed quickly. A few compressed records may expand to a megabyte."""
    is_small = header.record_count <= BRIEF_RECORDS_MAX and header.codec is Compression.NONE
    return is_small and replica.log.files.is_there
