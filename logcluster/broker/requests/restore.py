"""Appends restored batches at their original offsets, through the leader and ordinary replication.

Invariants: only a topic whose `restore.id` matches the request is written, and nothing else writes to such a topic.
Whatever its log holds is therefore a prefix of what this restore sends, and a repeated batch can be skipped. The log is
never truncated or overwritten.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from logcluster.broker.queues.truncation import note_restored
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import AuditRecord, log_change
from logcluster.broker.requests.partitions import NamesPartition, PartitionFinder, find_any_partition
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    Disconnected,
    InvalidRequest,
    LogClusterError,
    MessageTooLarge,
    OffsetNotAvailable,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, RELATIVE_OFFSET_MAX
from logcluster.record.header import BatchHeader
from logcluster.record.restored import check_restored, with_leader_epoch


class RestoredRange(NamedTuple):
    """The committed offsets of a partition that is being restored."""

    log_start_offset: int
    log_end_offset: int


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
        restore_id: str,
        previous_end_offset: int,
        log_start_offset: int,
        timeout_ms: int,
    ) -> RestoredRange:
        """Append the batches that the log lacks, wait for the commit, and then advance the log start offset.

        Raises:
            OffsetNotAvailable: the log ends below `previous_end_offset`, or the topic does not have `restore_id`, which
                this broker may not have learned yet.
            InvalidRequest: the batches do not fit the end of the log.
            LogClusterError: as `check_restored`, `Leadership.append` and `Leadership.when_committed`.
        Cancellation: the batches may be appended.
        """
        self._access.check(caller, Operation.ALTER_CLUSTER)
        self._access.check(caller, Operation.WRITE_TOPIC, item.topic)
        leadership = find_any_partition(self._partitions, item).require_leader()
        replica = leadership.replica
        log = replica.log
        if not restore_id:
            raise InvalidRequest("restore_id must not be empty")
        if restore_id != replica.config.restore_id:
            raise OffsetNotAvailable(
                f"the restore.id of topic {item.topic!r} is {replica.config.restore_id!r}, not {restore_id!r}",
                hint="another restore may have taken over the topic, or completed it",
                restore_id=replica.config.restore_id,
            )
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
        if missing:
            is_first = log.log_end_offset == 0
            rest = memoryview(data)[len(data) - sum(header.size_bytes for header in missing) :]
            leadership.append_restored(*with_leader_epoch(rest, missing, leadership.leader_epoch))
            note_restored(leadership)
            if is_first:
                target = str(replica.topic_partition)
                log_change(caller, AuditRecord("restore_records", (target,), {"restore_id": restore_id}))
        end_offset = log.log_end_offset
        await _committed(leadership, end_offset, replica.clock.monotonic_ms() + timeout_ms)
        if log_start_offset > log.log_start_offset:
            if leadership.is_over:
                raise Disconnected("the leader changed before the log start offset was set")
            leadership.delete_records(log_start_offset)
        return RestoredRange(log.log_start_offset, end_offset)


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
