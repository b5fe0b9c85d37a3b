"""Writes the objects of one revision of a partition: segments, pages and the manifest."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.reads import read_blocking
from logcluster.core.tiering.blocks import BLOCK_SIZE_BYTES, SegmentBuilder
from logcluster.core.tiering.manifest import PAGE_SEGMENTS, Extent, Listing, encode_listing, full_page, page_of
from logcluster.core.tiering.names import Kind, object_name
from logcluster.model.errors import OffsetNotAvailable
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.objects.remote_partition import RemotePartition
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.entropy import Entropy
from logcluster.storage.log import PartitionLog

OBJECT_SIZE_BYTES: Final = 256 * MIB
"""A larger segment becomes several objects, so that a failed upload repeats little."""


class Revision:
    """The next revision of a partition's remote log. Its objects are garbage unless `finish` is committed.

    Every method raises `RemoteStorageUnavailable`, or an error of the local log.
    """

    def __init__(
        self, folder: RemotePartition, leadership: Leadership, *, disk: DiskExecutor, entropy: Entropy
    ) -> None:
        self._folder = folder
        self._log = leadership.replica.log
        self._leader_epoch = leadership.leader_epoch
        self._base = leadership.replica.remote
        self._disk = disk
        self._entropy = entropy

    async def put_segment(self, offsets: range, *, age_timestamp_ms: int, halvings: int = 0) -> Extent:
        """Upload the batches of a local range, or as many of them as one object takes, halved so many times."""
        name, builder = self._name("segment"), SegmentBuilder(offsets.start)
        size_bytes_max = OBJECT_SIZE_BYTES >> halvings

        async def parts() -> AsyncIterator[bytes]:
            while builder.next_offset < offsets.stop and builder.size_bytes < max(size_bytes_max, 1):
                yield await self._disk.run(partial(_next_block, self._log, builder, offsets.stop))
            yield builder.index()

        await self._folder.store.put(self._folder.path(name), parts())
        return builder.extent(name, age_timestamp_ms=age_timestamp_ms)

    async def put_page(self, segments: Sequence[Extent]) -> Extent:
        return page_of(await self._put_listing("page", segments), segments)

    async def put_leading_pages(self, extents: Sequence[Extent]) -> Listing:
        """Move the segments that precede a page into pages, as a manifest requires."""
        pages: list[Extent] = []
        segments: list[Extent] = []
        for extent in extents:
            if extent.is_page:
                for first in range(0, len(segments), PAGE_SEGMENTS):
                    pages.append(await self.put_page(segments[first : first + PAGE_SEGMENTS]))
                pages.append(extent)
                segments = []
            else:
                segments.append(extent)
        return (*pages, *segments)

    async def finish(self, manifest: Listing, *, start_offset: int) -> RemoteLog:
        """Write the manifest, unless it is empty, and return the state to commit."""
        while (page := full_page(manifest)) is not None:
            probe("tiering.page.written")
            manifest = (*manifest[: page.start], await self.put_page(manifest[page]), *manifest[page.stop :])
        proposed = replace(
            self._base,
            start_offset=start_offset,
            revision=self._base.revision + 1,
            size_bytes=sum(extent.size_bytes for extent in manifest),
            segment_count=sum(extent.segment_count for extent in manifest),
            manifest="",
            max_timestamp_ms=max((extent.max_timestamp_ms for extent in manifest), default=None),
        )
        if not manifest:
            return proposed
        end_offset = manifest[-1].next_offset
        if end_offset != proposed.end_offset:
            epoch = self._log.leader_epochs.epoch_at(end_offset - 1)
            proposed = replace(proposed, end_offset=end_offset, last_leader_epoch=-1 if epoch is None else epoch)
        return replace(proposed, manifest=await self._put_listing("manifest", manifest))

    async def _put_listing(self, kind: Kind, listing: Sequence[Extent]) -> str:
        name = self._name(kind)
        await self._folder.put(name, encode_listing(listing))
        return name

    def _name(self, kind: Kind) -> str:
        revision = self._base.revision + 1
        return object_name(
            kind, revision=revision, leader_epoch=self._leader_epoch, random_id=self._entropy.random_id()
        )


def _next_block(log: PartitionLog, builder: SegmentBuilder, end_offset: int) -> bytes:
    """Read, verify and encode the next block, on a disk thread."""
    offset = builder.next_offset
    # ablation tiering-aborted-in-blocks: with finds_aborted=False
    read, aborted = read_blocking(
        log, offset, size_bytes_max=BLOCK_SIZE_BYTES, end_offset=end_offset, finds_aborted=True
    )
    if not read.data or offset < log.log_start_offset:
        raise OffsetNotAvailable(f"offset {offset} was deleted during its upload")
    return builder.add(read.data, aborted)
