"""Keeps the state store up to date with one shard's committed records, on the leader and on followers alike.

The store's position is trusted only if it lies within the log and was written in the leader epoch that the log's
history has for it. Otherwise, the shard is emptied and read again from the start of the log, where compaction keeps the
newest value of every key.

The store holds values uncompressed, so it can need far more space than the log. It waits while the disk has none to
spare, and compaction keeps the tombstones that it has not read.
"""

from __future__ import annotations

import sys

from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.reads import (
    read_batches,
)
from logcluster.model.errors import DiskFull, OffsetOutOfRange
from logcluster.model.internal_topics import BARRIER_KEY
from logcluster.model.probes import probe
from logcluster.record.batch import decode_records, iterate_headers
from logcluster.runtime.disk import DiskExecutor
from logcluster.storage.batch_scan import LogRead
from logcluster.storage.shard_store import Change, ShardPosition, ShardStore

READ_SIZE_BYTES = 1 << 20
STORED_COPIES = 2
"""A change is written to the store's log, and later to a table."""


class Standby:
    """One shard's part of the store."""

    def __init__(self, partition: Partition, store: StateStore, disk: DiskExecutor) -> None:
        self.partition = partition
        self.position: ShardPosition
        self._move_to(ShardPosition(0, None, 0))
        self._store = store
        self._disk = disk
        self._limit_offset: int | None = None

    def _move_to(self, position: ShardPosition) -> None:
        self.position = position
        self.partition.replica.applied_offset = position.next_offset

    def limit_to(self, offset: int | None) -> None:
        """Keep the store from advancing beyond an offset at or above the high watermark. None removes the limit."""
        self._limit_offset = offset
        self.partition.replica.wake_readers()

    @property
    def is_limited(self) -> bool:
        return self._limit_offset is not None

    @property
    def is_behind(self) -> bool:
        """Is there something committed that the store does not have?"""
        return self.position.next_offset < self.partition.high_watermark

    async def open(self, *, end_offset: int | None = None) -> None:
        """Find out how far the store is.

        Args:
            end_offset: a position beyond this offset belongs to an earlier log, which was deleted or replaced.

        Raises:
            StorageFailure: the store cannot be used.
        """
        shard = self.partition.topic_id_partition
        # Alone, so that nobody forgets the shard after its position was read.
        position = await self._store.write(shard, lambda shards: shards.position(shard))
        is_stale = position is not None and end_offset is not None and position.next_offset > end_offset
        if position is None or is_stale or not self._agrees(position):
            if position is not None:
                probe("coordinator.store.position_not_believed")
            await self._begin_anew()
            return
        self._move_to(position)

    def _agrees(self, position: ShardPosition) -> bool:
        log = self.partition.log
        if not log.log_start_offset <= position.next_offset <= log.log_end_offset:
            return False
        if position.leader_epoch is None or position.next_offset == log.log_start_offset:
            return True
        return log.leader_epochs.epoch_at(position.next_offset - 1) == position.leader_epoch

    async def _begin_anew(self) -> None:
        shard, start = self.partition.topic_id_partition, self.partition.log.log_start_offset
        self._move_to(await self._store.write(shard, lambda shards: shards.reset(shard, next_offset=start)))

    async def catch_up(self) -> bool:
        """Take over one piece of what is committed; returns whether there was one. Cancellation: it may be taken over.

        Raises:
            StorageFailure: the store, or the log directory, cannot be used.
            LogClusterError: the log cannot be read at the moment, or the disk has no room.
        """
        if not self.is_behind:
            return False
        partition, start = self.partition, self.position.next_offset
        log, end = partition.log, partition.high_watermark
        if self._limit_offset is not None:
            end = min(end, self._limit_offset)
            if start >= end:
                return False
        if start < log.log_start_offset:
            probe("coordinator.store.behind_log_start")
            await self._begin_anew()
            return True
        try:
            read, _ = await read_batches(
                partition.replica, start, self._disk, size_bytes_max=READ_SIZE_BYTES, end_offset=end
            )
        except OffsetOutOfRange:
            # The log has begun later meanwhile, or was made anew: look again.
            await self.open()
            return True
        if not read.data:
            return False
        shard = partition.topic_id_partition
        self._move_to(await self._store.write(shard, lambda shards: self._take_over(shards, read)))
        return True

    def _take_over(self, shards: ShardStore, read: LogRead) -> ShardPosition:
        """Apply what was read, or as many of its first batches as the disk has room for."""
        data, next_offset, spare_bytes = read.data, read.next_offset, self._spare_bytes()
        while True:
            changes, leader_epoch = committed_changes(data, self.position.next_offset)
            if (
                not changes
                or STORED_COPIES * sum(len(key) + len(value or b"") for key, value in changes) <= spare_bytes
            ):
                return shards.apply(
                    self.partition.topic_id_partition, changes, next_offset=next_offset, leader_epoch=leader_epoch
                )
            batches = list(iterate_headers(data))
            if len(batches) == 1 or spare_bytes <= 0:
                raise DiskFull("the disk has no room for the coordinators' store")
            end_position, _ = batches[len(batches) // 2]
            data, next_offset = data[:end_position], batches[len(batches) // 2 - 1][1].next_offset

    def _spare_bytes(self) -> int:
        space = self.partition.replica.space
        try:
            return sys.maxsize if space is None else space.spare_bytes()
        except OSError:
            return sys.maxsize  # a disk that fails says so with the next write


def committed_changes(data: bytes, start_offset: int) -> tuple[list[Change], int | None]:
    """The changes in whole batches from `start_offset` on, and the leader epoch of the last batch."""
    changes: list[Change] = []
    leader_epoch: int | None = None
    for position, header in iterate_headers(data):
        leader_epoch = header.leader_epoch
        if header.is_control:
            continue
        for record in decode_records(data[position : position + header.size_bytes]):
            key = record.key
            if record.offset >= start_offset and key is not None and not key.startswith(BARRIER_KEY):
                changes.append((key, record.value))
    return changes, leader_epoch
