"""A leader's part in keeping a transaction from committing without a batch that it has refused (P5).

Not every client fails a commit after a failed send. The coordinator therefore records a refusal before the producer
learns of it. Before a commit, it asks the leader about the batches that the producer may have sent again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from struct import Struct, error as struct_error
from typing import Final

from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.partitions import PartitionFinder, find_any_partition
from logcluster.broker.requests.produce_call import IncomingBatch, ProduceCall
from logcluster.model import errors
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TOPIC_ID_SIZE_BYTES, TopicIdPartition
from logcluster.model.limits import SEQUENCE_MAX, TOPIC_NAME_LENGTH_MAX
from logcluster.model.probes import probe
from logcluster.model.transaction_ports import ReportRefusals
from logcluster.model.transactions import FINAL_REFUSAL, RefusalReport, Refusals, RefusedBatch, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.storage.log import PartitionLog

REPORT_TIMEOUT_MS_MIN: Final = 1_000
_HEADER_FIELDS: Final = Struct(">27xq8xqhii")
"""The base timestamp, producer ID, epoch, base sequence and record count of a batch, which may be invalid."""
_ALREADY_ENDED: Final = (errors.InvalidProducerEpoch, errors.ProducerFenced, errors.TransactionAborted)
_PERSISTENT_ERRORS: Final = (errors.UnknownTopicOrPartition, errors.UnknownTopicId, errors.StorageQuotaExceeded)
"""Retriable errors that some clients give up on."""
_RESENT_ERRORS: Final = (
    *_PERSISTENT_ERRORS,
    errors.OutOfOrderSequenceNumber,
    errors.UnknownProducerId,
    errors.DiskFull,
)
"""Errors after which some clients send the batch again."""

_Refused = tuple[IncomingBatch, LogClusterError, RefusedBatch | None]
"""The last part is None if the refusal is final."""


class RefusalReporter:
    """Delays the response to a transactional request until the coordinator knows of its refused batches."""

    def __init__(
        self,
        report: ReportRefusals,
        partitions: PartitionFinder,
        *,
        access: Access,
        clock: Clock,
        may_be_replaced: Callable[[TopicIdPartition], bool],
    ) -> None:
        self._report = report
        self._partitions = partitions
        self._access = access
        self._clock = clock
        self._may_be_replaced = may_be_replaced
        self._scope = TaskScope("refusals")
        self._unsent: dict[tuple[ProduceCall, TransactionIdentity], list[_Refused]] = {}

    async def close(self) -> None:
        """Abandon the reports in progress."""
        await self._scope.close()

    def note(self, call: ProduceCall, batch: IncomingBatch, error: LogClusterError) -> None:
        """Report a failed batch of a transactional request. Failures in one turn of the event loop share a report."""
        if (error.retriable and not isinstance(error, _PERSISTENT_ERRORS)) or isinstance(error, _ALREADY_ENDED):
            return
        try:
            timestamp_ms, producer_id, epoch, sequence, count = _HEADER_FIELDS.unpack_from(batch.data)
        except struct_error:
            return  # it names no transaction
        if producer_id < 0:
            return
        if self._scope.is_closed:
            call.refuse(batch, errors.ShuttingDown())
            return
        may_write = self._access.may(call.caller, Operation.WRITE_TRANSACTIONAL_ID, call.transactional_id)
        if may_write and not isinstance(error, errors.OutOfOrderSequenceNumber):
            with suppress(LogClusterError):
                producers = find_any_partition(self._partitions, batch).replica.producers
                producers.note_refused(producer_id, epoch, sequence, count)
        refused = None
        if _can_be_sent_again(batch, error, count):
            topic = "" if batch.topic_id else batch.topic
            refused = RefusedBatch(topic, batch.topic_id, batch.partition, sequence, count, timestamp_ms)
        key = call, TransactionIdentity(call.transactional_id, producer_id, epoch)
        if key not in self._unsent:
            call.pending_count += 1
            self._unsent[key] = []
            self._scope.spawn(self._send(*key), name="report")
        self._unsent[key].append((batch, error, refused))

    async def _send(self, call: ProduceCall, transaction: TransactionIdentity) -> None:
        failed = self._unsent.pop((call, transaction))
        batches = tuple(refused for _, _, refused in failed if refused is not None)
        is_authorized = self._access.may(call.caller, Operation.WRITE_TRANSACTIONAL_ID, call.transactional_id)
        report = RefusalReport(
            transaction,
            Refusals(batches) if len(batches) == len(failed) else FINAL_REFUSAL,
            is_announced=call.is_announced,
            unauthorized_principal=None if is_authorized else call.caller.principal,
        )
        timeout_ms = max(call.deadline_ms - self._clock.monotonic_ms(), REPORT_TIMEOUT_MS_MIN)
        try:
            await self._report(report, timeout_ms=timeout_ms)
            failed = []
        except LogClusterError:
            probe("transactions.refusal.unreported")
        finally:
            for batch, error, _ in failed:
                if not isinstance(error, errors.UnknownTopicOrPartition | errors.UnknownTopicId):
                    call.refuse(batch, self._as_retriable(batch, error))
            call.end()

    def _as_retriable(self, batch: IncomingBatch, error: LogClusterError) -> LogClusterError:
        """Return an error that makes the producer retry, instead of one that it could ignore."""
        try:
            is_leader = not self._may_be_replaced(find_any_partition(self._partitions, batch).topic_id_partition)
        except LogClusterError:
            is_leader = False
        kind = errors.CoordinatorNotAvailable if is_leader else errors.NotLeaderOrFollower
        return kind(
            f"the transaction's coordinator did not respond after the batch was refused: {error.message}",
            hint="nothing was written; send the batch again",
        )


def _can_be_sent_again(batch: IncomingBatch, error: LogClusterError, record_count: int) -> bool:
    if len(batch.topic) > TOPIC_NAME_LENGTH_MAX or len(batch.topic_id) not in (0, TOPIC_ID_SIZE_BYTES):
        return False
    if isinstance(error, errors.MessageTooLarge):
        return record_count > 1  # the Java client splits it
    is_damaged = isinstance(error, errors.CorruptMessage) and "crc" in error.facts
    return record_count > 0 and (is_damaged or isinstance(error, _RESENT_ERRORS))


class StoredBatches:
    """Checks whether refused batches were stored by a retry, in the partitions that this broker leads."""

    def __init__(self, partitions: PartitionFinder, *, disk: DiskExecutor) -> None:
        self._partitions = partitions
        self._disk = disk

    async def has_all(
        self, transaction: TransactionIdentity, partition: TopicIdPartition, batches: Sequence[RefusedBatch]
    ) -> bool:
        """Whether the open transaction has all records of these batches here. Cancellation: atomic.

        Raises:
            UnknownTopicId, NotLeaderOrFollower: ask the leader.
            LogClusterError: as `PartitionLog.read`.
        """
        leadership = self._partitions.partition_by_id(*partition).require_leader()
        replica, producer_id = leadership.replica, transaction.producer_id
        entry = replica.producers.get(producer_id)
        if entry is None or not leadership.transactions.is_open(producer_id, transaction.producer_epoch):
            return False
        # A transaction has no gap in its sequences, so it is enough to find both ends of each batch.
        next_sequence = entry.batches[-1].last_sequence + 1
        if any((next_sequence - one.base_sequence) & SEQUENCE_MAX < one.record_count for one in batches):
            return False
        offsets = range(replica.producers.transactions.open[producer_id].first_offset, entry.last_offset + 1)
        starts = {(one.base_sequence, one.base_timestamp_ms) for one in batches}
        is_found = await self._disk.run(partial(_has_starts, replica.log, offsets, producer_id, starts))
        if leadership.is_over:
            raise errors.NotLeaderOrFollower("the leader has changed", topic=replica.topic, partition=replica.index)
        return is_found


def _has_starts(log: PartitionLog, offsets: range, producer_id: int, starts: set[tuple[int, int]]) -> bool:
    for header in log.headers_from(offsets.start):
        if header.producer_id == producer_id:
            starts.discard((header.base_sequence, header.base_timestamp_ms))
        if not starts or header.next_offset >= offsets.stop:
            break
    return not starts
