"""Copies one partition into a backup, continuing an earlier backup where that is safe.

Earlier chunks are reused only if the log still has the history that they came from, and every offset after them is
still in the log. A missing offset may have been a tombstone, without which the earlier chunks would bring a deleted key
back. A compacted partition is always read again, because a value that compaction has erased must leave the backups too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from logcluster.apps.backup.archive import Archive, CompactSet
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.manifest import CHUNK_SIZE_BYTES, ChunkList, FileReference, StoredPartition
from logcluster.apps.backup.progress import Meter
from logcluster.apps.backup.tiered import TieredPartition, TierStore
from logcluster.apps.backup.writing import BatchWriter, FileWriter
from logcluster.client.connections import Stubs, call
from logcluster.model.errors import (
    BackupDamaged,
    BackupRefused,
    CorruptMessage,
    OffsetNotAvailable,
    OffsetOutOfRange,
    RemoteDataDamaged,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.compression import Buffer
from logcluster.record.header import check_crc, iterate_headers
from logcluster.wire.fetch_answers import FetchedPart
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

FETCH_SIZE_BYTES: Final = 2 << 20
FETCH_WAIT_MS: Final = 500


class Fetched(NamedTuple):
    """The verified batches of one response that lie below the end of the backup."""

    data: Buffer
    next_offset: int
    last_epoch: int
    has_gaps: bool
    last_crc: int


@dataclass(slots=True)
class PartitionCopy:
    """The copy of one partition between two offsets.

    Attributes:
        earlier: the part of an earlier backup that this one continues.
        leader_epoch: the newest leader epoch that is known to have the copied history; -1 if none is.
        similar: see `BatchWriter`.
    """

    leader: PartitionLeader
    tier_store: TierStore
    start_offset: int
    end_offset: int
    earlier: StoredPartition | None = None
    leader_epoch: int = -1
    similar: Sequence[FileReference] = ()

    @property
    def first_new_offset(self) -> int:
        return self.start_offset if self.earlier is None else self.earlier.end_offset

    async def compare_with(self, earlier: StoredPartition, archive: Archive, present: CompactSet) -> None:
        """Instead of `build_on`: read every record, and reuse only the chunks that turn out to be unchanged."""
        chunks = archive.chunks(earlier.data, self.start_offset)
        self.similar = [chunk async for chunk in chunks if (chunk.name, chunk.size_bytes) in present]

    async def build_on(self, earlier: StoredPartition, files: FileWriter, present: CompactSet) -> None:
        """Set `earlier` if its chunks can be reused.

        Args:
            present: the name and size of every file in the store.

        Raises:
            BackupDamaged: a file that would be reused is missing or has another size.
        """
        start_offset = self.start_offset
        if not earlier.start_offset <= start_offset < earlier.end_offset <= self.end_offset:
            return
        if not await self._has_history(earlier):
            return
        size_bytes = 0
        async for chunk in files.archive.chunks(earlier.data, start_offset):
            if (chunk.name, chunk.size_bytes) not in present:
                raise BackupDamaged(f"{chunk.name} is missing or truncated", file=chunk.name)
            size_bytes += chunk.size_bytes
        indexes, chunks = (tuple(file for file in some if file.end_offset > start_offset) for some in earlier.data[:2])
        data = ChunkList(indexes, chunks, size_bytes)
        if earlier.start_offset < start_offset:
            data = await files.trimmed(data, start_offset)
        self.earlier = earlier._replace(data=data)

    async def known_damage(self) -> list[str]:
        """Warnings of the damage that the leader knows of. A copy that reuses these records would not meet it."""
        leader = self.leader
        remote = (await self.tier_store.describe(leader)).remote
        return [
            f"{leader}: {problem.message}; the backup reuses its earlier copy, so keep this location: `logcluster "
            f"backup restore LOCATION --topic {leader.topic}=NEW_NAME` brings the records back"
            for problem in (() if remote is None else remote.problems)
            if problem.kind == "damaged"
        ]

    async def _has_history(self, earlier: StoredPartition) -> bool:
        """Whether the log still has the records of the earlier backup.

        Leader epochs reveal an unclean election, but a cluster that is rolled back to a cold copy uses them again.
        """
        is_new_epoch = earlier.leader_epoch != self.leader_epoch
        if is_new_epoch and not await self._has_epoch(earlier):
            return False
        # A leader forgets the epochs of records that have left its disk, and then confirms any. Their batches know.
        needs_batch = is_new_epoch and (await self.tier_store.describe(self.leader)).remote is not None
        if earlier.last_crc < 0 and not needs_batch:
            return True
        until_then = replace(self, end_offset=earlier.end_offset)
        tiered = TieredPartition(self.tier_store, self.leader, earlier.end_offset)
        try:
            last = await until_then._next(tiered, earlier.end_offset - 1, -1)
        except BackupRefused:
            return False
        except RemoteDataDamaged:
            if needs_batch:
                raise
            return True  # the earlier backup may have the only copy
        if not isinstance(last, Fetched):
            return False
        return last.last_epoch == earlier.last_epoch and earlier.last_crc in {-1, last.last_crc}

    async def _has_epoch(self, earlier: StoredPartition) -> bool:
        leader = self.leader
        query = data_pb2.EpochEndOffsetQuery(
            topic=leader.topic, partition=leader.partition, topic_id=leader.topic_id, leader_epoch=earlier.last_epoch
        )
        request = data_pb2.GetEpochEndOffsetsRequest(partitions=[query])

        async def send(stubs: Stubs, timeout_ms: int) -> bool:
            (answer,) = (await call(stubs.data.GetEpochEndOffsets, request, timeout_ms=timeout_ms)).partitions
            if answer.HasField("error"):
                raise error_from_detail(answer.error)
            end = answer.epoch_end
            return bool(end.leader_epoch == earlier.last_epoch and end.end_offset >= earlier.end_offset)

        return earlier.last_epoch >= 0 and await leader.ask(send)

    async def run(self, files: FileWriter, meter: Meter) -> StoredPartition:
        """Copy what is new. `start_offset` moves if retention or a deletion removes records before they are copied."""
        counted_offset = self.first_new_offset
        offset, last_epoch = counted_offset, -1 if self.earlier is None else self.earlier.last_epoch
        last_crc = -1 if self.earlier is None else self.earlier.last_crc
        size_bytes = CHUNK_SIZE_BYTES - FETCH_SIZE_BYTES // 2
        chunks = BatchWriter(files, size_bytes, None if self.earlier is None else self.earlier.data, self.similar)
        tiered = TieredPartition(self.tier_store, self.leader, self.end_offset)
        while offset < self.end_offset:
            fetched = await self._next(tiered, offset, last_epoch)
            if isinstance(fetched, int) or (fetched.has_gaps and self.earlier is not None):
                if isinstance(fetched, int):
                    # What was copied must go too: the abort marker of its last records may have been deleted.
                    self.start_offset = min(fetched, self.end_offset)
                self.earlier, chunks = None, BatchWriter(files, size_bytes)
                offset, last_epoch, last_crc = self.start_offset, -1, -1
                continue
            offset, last_epoch, last_crc = fetched.next_offset, fetched.last_epoch, fetched.last_crc
            await chunks.add(fetched.data, offset)
            meter.add(max(0, offset - counted_offset), len(fetched.data))
            counted_offset = max(offset, counted_offset)
        data = await chunks.finish()
        return StoredPartition(self.start_offset, self.end_offset, last_epoch, self.leader_epoch, data, last_crc)

    async def _next(self, tiered: TieredPartition, offset: int, last_epoch: int) -> Fetched | int:
        """As `_fetch`, but from the object store if possible."""
        stored = await tiered.read(offset)
        return await self._fetch(offset, last_epoch) if stored is None else self._check(stored, offset, last_epoch)

    async def _fetch(self, offset: int, last_epoch: int) -> Fetched | int:
        """Fetch the next batches; or return the log start offset, if that has passed `offset`."""
        leader = self.leader
        wanted = data_pb2.FetchPartition(
            topic=leader.topic,
            partition=leader.partition,
            topic_id=leader.topic_id,
            fetch_offset=offset,
            last_fetched_epoch=None if last_epoch < 0 else last_epoch,
            max_bytes=FETCH_SIZE_BYTES,
        )
        request = data_pb2.FetchRequest(
            max_wait_ms=FETCH_WAIT_MS, max_bytes=BATCH_SIZE_BYTES_MAX + FETCH_SIZE_BYTES, partitions=[wanted]
        )

        async def send(stubs: Stubs, timeout_ms: int) -> Fetched | int:
            response = await call(stubs.fetch, request, timeout_ms=timeout_ms)
            if response.throttle_ms:
                await leader.context.clock.sleep_ms(response.throttle_ms)
            if not response.partitions:
                raise OffsetNotAvailable("the fetch was throttled")
            return self._take(response.partitions[0], offset, last_epoch)

        return await leader.ask(send)

    def _take(self, part: FetchedPart, offset: int, last_epoch: int) -> Fetched | int:
        answer, data = part
        error = error_from_detail(answer.error) if answer.HasField("error") else None
        is_out_of_range = isinstance(error, OffsetOutOfRange)
        if answer.log_start_offset > offset and (error is None or is_out_of_range):
            return answer.log_start_offset
        if is_out_of_range or answer.HasField("diverging_epoch"):
            raise self._truncated()
        if isinstance(error, RemoteDataDamaged):
            raise self._damaged(error)
        if error is not None:
            raise error
        if not data:
            raise OffsetNotAvailable(f"offset {offset} is not committed; the high watermark is {answer.high_watermark}")
        return self._check(data, offset, last_epoch)

    def _check(self, data: Buffer, offset: int, last_epoch: int) -> Fetched:
        size_bytes, has_gaps, last_crc = 0, False, -1
        for position, header in iterate_headers(data):
            if header.base_offset >= self.end_offset:
                has_gaps, offset = has_gaps or offset < self.end_offset, self.end_offset
                break
            if header.next_offset > self.end_offset:
                raise self._truncated()
            if not check_crc(data, position, header):
                raise CorruptMessage(
                    f"the batch at offset {header.base_offset} of {self.leader} has an invalid checksum"
                )
            has_gaps = has_gaps or header.base_offset > offset or header.record_count <= header.last_offset_delta
            size_bytes, offset, last_epoch = position + header.size_bytes, header.next_offset, header.leader_epoch
            last_crc = header.crc
        return Fetched(memoryview(data)[:size_bytes], offset, last_epoch, has_gaps, last_crc)

    def _damaged(self, error: RemoteDataDamaged) -> RemoteDataDamaged:
        """The broker's message starts with the partition, but its hint is for consumers."""
        hint = (
            "restore the object in the store; or, if an earlier backup has these records, add to its location without "
            "--full; or back up the other topics with --topic"
        )
        if (next_offset := error.facts.get("next_offset")) is not None:
            hint += (
                "; or give up these and all older records with `logcluster topic delete-records "
                f"{self.leader.topic} --partition {self.leader.partition} --before {next_offset}`"
            )
        return RemoteDataDamaged(f"cannot back up {error.message}", hint=hint, **error.facts)

    def _truncated(self) -> BackupRefused:
        return BackupRefused(
            f"an unclean election truncated {self.leader} while it was being copied", hint="run the backup again"
        )
