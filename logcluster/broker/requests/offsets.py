"""Offset lookups on the leader: earliest, latest, by timestamp, and the end of an epoch (KIP-320, KIP-207)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import NamedTuple

from logcluster.broker.replication.leader_proofs import ProbeRound
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.reads import (
    find_by_timestamp,
    find_max_timestamp,
)
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.partitions import NamesPartition, PartitionFinder, find_any_partition
from logcluster.model.caller import Caller
from logcluster.model.epochs import EpochEnd
from logcluster.model.errors import OffsetNotAvailable
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.runtime.disk import DiskExecutor


class Position(Enum):
    """A position in a log that is not specified by a timestamp."""

    EARLIEST = auto()
    """The first offset that can be read."""
    LATEST = auto()
    """The next offset to be read: the high watermark, or the last stable offset."""
    MAX_TIMESTAMP = auto()
    """The record with the largest timestamp."""
    EARLIEST_LOCAL = auto()
    """The first offset that can be read without the object store."""
    LATEST_TIERED = auto()
    """The last offset in the object store."""
    EARLIEST_PENDING_UPLOAD = auto()
    """The offset after that one. Like it, it does not exist while the store has no records."""


class FoundOffset(NamedTuple):
    """The result of a lookup; all fields are None if no record matches."""

    offset: int | None = None
    timestamp_ms: int | None = None
    """Of the record, where one was looked for."""
    leader_epoch: int | None = None
    """In which the record was written; for one that is still to come, the present one."""


class OffsetRequests:
    """Looks up offsets in the partitions that this broker leads.

    Args:
        confirm: see `LeaderProofs.confirm`. A reader that stops at the end of a replaced leader would miss records.
    """

    def __init__(
        self,
        partitions: PartitionFinder,
        *,
        disk: DiskExecutor,
        access: Access,
        confirm: Callable[[Leadership, ProbeRound], Awaitable[None]],
    ) -> None:
        self._confirm = confirm
        self._partitions = partitions
        self._disk = disk
        self._access = access

    async def find(
        self,
        caller: Caller,
        item: NamesPartition,
        wanted: Position | int,
        *,
        leader_epoch: int | None = None,
        is_committed_only: bool = False,
        probes: ProbeRound | None = None,
        as_of_ms: int | None = None,
    ) -> FoundOffset:
        """Find an offset by its position, or that of the first record at or after a time in ms. Cancellation: atomic.

        Args:
            leader_epoch: in which the caller believes; None: any.
            is_committed_only: look no further than the last stable offset.
            probes: shared by the partitions of a request, so that they wait for other nodes only once.
            as_of_ms: the latest offset excludes the records that were stored after this time.

        Raises:
            OffsetNotAvailable: this leader does not know yet all that was committed before it.
            UnknownTopicId, UnknownTopicOrPartition, NotLeaderOrFollower, FencedLeaderEpoch, UnknownLeaderEpoch
        """
        self._access.check(caller, Operation.DESCRIBE_TOPIC, item.topic)
        partition = find_any_partition(self._partitions, item)
        leadership = partition.require_leader(leader_epoch)
        log = partition.log
        timestamp_ms: int | None = None
        if wanted is Position.EARLIEST:
            offset = partition.replica.start_offset
        elif wanted is Position.EARLIEST_LOCAL:
            offset = max(partition.replica.start_offset, log.log_start_offset)
        elif wanted is Position.LATEST_TIERED or wanted is Position.EARLIEST_PENDING_UPLOAD:
            remote = partition.replica.remote
            if remote.end_offset <= partition.replica.start_offset:
                return FoundOffset()
            if wanted is Position.LATEST_TIERED:
                return FoundOffset(remote.end_offset - 1, None, remote.last_leader_epoch)
            offset = remote.end_offset
        elif wanted is Position.LATEST:
            await self._confirm(leadership, probes or ProbeRound())
            offset = leadership.state.latest_offset()
            if is_committed_only:
                offset = partition.replica.last_stable_offset
            if as_of_ms is not None:
                offset = min(offset, log.append_times.end_as_of(as_of_ms))
        else:
            found = await self._search(leadership, wanted, probes, is_committed_only=is_committed_only)
            if found is None:
                return FoundOffset()
            offset, timestamp_ms = found
        if offset < log.log_start_offset:
            return FoundOffset(offset, timestamp_ms)  # the epoch history covers only the local log
        epoch = log.leader_epochs.epoch_at(offset)
        return FoundOffset(offset, timestamp_ms, leadership.leader_epoch if epoch is None else epoch)

    async def _search(
        self, leadership: Leadership, wanted: Position | int, probes: ProbeRound | None, *, is_committed_only: bool
    ) -> TimestampOffset | None:
        replica, high_watermark = leadership.replica, leadership.replica.high_watermark
        end_offset = replica.last_stable_offset if is_committed_only else high_watermark
        if isinstance(wanted, int):
            found = await find_by_timestamp(replica, wanted, self._disk, end_offset=end_offset)
        else:
            found = await find_max_timestamp(replica, self._disk, end_offset=end_offset)
        if found is None and high_watermark < leadership.state.epoch_start_offset:
            raise OffsetNotAvailable(high_watermark=high_watermark)
        if found is None or wanted is Position.MAX_TIMESTAMP:
            await self._confirm(leadership, probes or ProbeRound())
        return found

    def end_of_epoch(
        self, caller: Caller, item: NamesPartition, epoch: int, *, leader_epoch: int | None = None
    ) -> EpochEnd | None:
        """Where a leader epoch ends in the log of this leader; None if it knows no such epoch.

        Raises: as `find`, short of `OffsetNotAvailable`.
        """
        self._access.check(caller, Operation.DESCRIBE_TOPIC, item.topic)
        partition = find_any_partition(self._partitions, item)
        partition.require_leader(leader_epoch)
        return partition.log.end_offset_for_epoch(epoch)
