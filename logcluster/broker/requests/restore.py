"""Appends restored batches at their original offsets, through the leader and ordinary replication.

Invariants: only a topic whose `restore.id` or `standby.source` matches the request is written, and nothing else writes
to such a topic. Whatever its log holds is therefore a prefix of what the caller sends, and a repeated batch can be
skipped. The log is never truncated or overwritten.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from logcluster.broker.queues.truncation import note_restored
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import AuditRecord, log_change
from logcluster.broker.requests.partitions import NamesPartition, PartitionFinder, find_any_partition
from logcluster.core.metadata.standby_topics import PROMOTED_HINT
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    ConcurrentTransactions,
    Disconnected,
    InvalidRequest,
    LogClusterError,
    MessageTooLarge,
    OffsetNotAvailable,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, RELATIVE_OFFSET_MAX
from logcluster.model.routing.holding import (
    governing_resource,
)
from logcluster.record.header import BatchHeader
from logcluster.record.restored import check_restored, with_leader_epoch


class RestoredRange(NamedTuple):
    """The committed offsets of a partition that is being filled, and its own producers' open transactions there."""

    log_start_offset: int
    log_end_offset: int
    open_transaction_count: int
    last_sequences: list[int]


class Claim(NamedTuple):
    """The topic setting that entitles a request to append. Exactly one of the two is set."""

    restore_id: str
    standby_source: str


class RestoreRequests:
    """Serves restore requests for the partitions that this broker leads."""

    def __init__(self, partitions: PartitionFinder, *, access: Access) -> None:
        self._partitions = partitions
        self._access = access

    async def append(
        self,
        caller: Caller,
        item: NamesPartition,
        data: bytes,
        *,
        claim: Claim,
        previous_end_offset: int,
        log_start_offset: int,
        producer_ids: Sequence[int] = (),
        timeout_ms: int,
    ) -> RestoredRange:
        """Append the batches that the log lacks, wait for the commit, and then advance the log start offset.

        Raises:
            OffsetNotAvailable: the log ends below `previous_end_offset`, or the topic does not have the setting of
                `claim`, which this broker may not have learned yet.
            ConcurrentTransactions: a transaction from before the topic became read-only is still open.
            InvalidRequest: the batches do not fit the end of the log.
            LogClusterError: as `check_restored`, `Leadership.append` and `Leadership.when_committed`.
        Cancellation: the batches may be appended.
        """
        self._access.check(caller, Operation.ALTER_CLUSTER)
        self._access.check(caller, Operation.WRITE_TOPIC, governing_resource(item.topic))
        leadership = find_any_partition(self._partitions, item).require_leader()
        replica = leadership.replica
        log = replica.log
        _check_claim(replica, claim)
        if len(data) > BATCH_SIZE_BYTES_MAX:
            raise MessageTooLarge(f"the batches have {len(data)} bytes; the limit is {BATCH_SIZE_BYTES_MAX}")
        if log.log_end_offset < previous_end_offset:
            raise OffsetNotAvailable(
                f"{replica.topic_partition} ends at offset {log.log_end_offset}, but the batches follow offset "
                f"{previous_end_offset}",
                hint="send the preceding batches first",
            )
        headers = check_restored(data, previous_end_offset=previous_end_offset)
        missing = _missing(headers, log.log_end_offset)
        open_count = leadership.transactions.own_open_count if claim.standby_source else 0
        if missing and open_count:
            raise ConcurrentTransactions(
                f"{replica.topic_partition} still has open transactions, whose markers need the next offsets",
                hint="wait for them to end; `logcluster txn ls` lists them",
            )
        if missing:
            is_first = log.log_end_offset == 0
            rest = memoryview(data)[len(data) - sum(header.size_bytes for header in missing) :]
            leadership.append_restored(*with_leader_epoch(rest, missing, leadership.leader_epoch))
            note_restored(leadership)
            if is_first:
                target = str(replica.topic_partition)
                change = {name: value for name, value in claim._asdict().items() if value}
                log_change(caller, AuditRecord("restore_records", (target,), change))
        end_offset = log.log_end_offset
        last_sequences = [_last_sequence(replica, producer_id) for producer_id in producer_ids]
        await _committed(leadership, end_offset, replica.clock.monotonic_ms() + timeout_ms)
        if claim.standby_source:
            # The source may already have deleted records that this log lacks, or whose marker it lacks.
            log_start_offset = min(log_start_offset, replica.last_stable_offset)
        if log_start_offset > replica.start_offset:
            if leadership.is_over:
                raise Disconnected("the leader changed before the log start offset was set")
            _check_claim(replica, claim)
            leadership.delete_records(log_start_offset)
        if log_start_offset:  # also for a repeated request, whose deletion may not be committed yet
            await leadership.when_start_committed(timeout_ms)
        return RestoredRange(replica.start_offset, end_offset, open_count, last_sequences)


def _last_sequence(replica: Replica, producer_id: int) -> int:
    entry = replica.producers.get(producer_id)
    return entry.batches[-1].last_sequence if entry is not None and entry.batches else -1


def _check_claim(replica: Replica, claim: Claim) -> None:
    config = replica.config
    if bool(claim.restore_id) == bool(claim.standby_source):
        raise InvalidRequest("exactly one of restore_id and standby_source must be set")
    # ablation standby-append-fenced: False
    if claim.standby_source and claim.standby_source != config.standby_source:
        raise OffsetNotAvailable(
            f"the standby.source of topic {replica.topic!r} is {config.standby_source!r}, not {claim.standby_source!r}",
            hint=PROMOTED_HINT,
            standby_source=config.standby_source,
        )
    if claim.standby_source:
        replica.check_not_restoring()
    elif claim.restore_id != config.restore_id:
        raise OffsetNotAvailable(
            f"the restore.id of topic {replica.topic!r} is {config.restore_id!r}, not {claim.restore_id!r}",
            hint="another restore may have taken over the topic, or completed it",
            restore_id=config.restore_id,
        )
    else:
        replica.check_writable()


def _missing(headers: list[BatchHeader], log_end_offset: int) -> list[BatchHeader]:
    missing = [header for header in headers if header.next_offset > log_end_offset]
    if missing and missing[0].base_offset < log_end_offset:
        raise InvalidRequest(
            f"the log ends at offset {log_end_offset}, inside the batch at offset {missing[0].base_offset}",
            hint="the partition holds other records; delete the topic and restore it again",
        )
    if missing and missing[-1].next_offset - log_end_offset > RELATIVE_OFFSET_MAX:
        raise InvalidRequest(
            f"the batches end at offset {missing[-1].next_offset}, more than {RELATIVE_OFFSET_MAX} after the log end "
            f"offset {log_end_offset}",
            hint="bridge the gap with batches that have no records",
        )
    return missing


async def _committed(leadership: Leadership, end_offset: int, deadline_ms: int) -> None:
    outcome: asyncio.Future[LogClusterError | None] = asyncio.get_running_loop().create_future()

    def notify(error: LogClusterError | None) -> None:
        if not outcome.done():
            outcome.set_result(error)

    if leadership.when_committed(end_offset, deadline_ms, notify) and (error := await outcome) is not None:
        raise error
