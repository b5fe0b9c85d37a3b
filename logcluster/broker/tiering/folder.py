"""Reads a partition's manifest and pages for its leader, with errors that say what is affected and what to do."""

from __future__ import annotations

from typing import Final

from logcluster.core.tiering.forks import replacements
from logcluster.core.tiering.manifest import Extent, Listing
from logcluster.model.errors import RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.model.ids import TopicPartition
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.objects.remote_partition import RemotePartition
from logcluster.objects.store import ObjectStore

_REPLACED_HINT: Final = (
    "retry: the store has a newer manifest, from which a new leader recovers the list of segments; if this persists, "
    "restart the partition's leader"
)


def last_resort(partition: TopicPartition, offset: int) -> str:
    """The command that deletes all records below an offset."""
    return f"`logcluster topic delete-records {partition.topic} --partition {partition.partition} --before {offset}`"


class LeaderFolder(RemotePartition):
    """The folder of a partition that this broker leads.

    Args:
        local_offset: the first offset that is also on this broker's disk.
    """

    def __init__(self, store: ObjectStore, folder: str, partition: TopicPartition, local_offset: int) -> None:
        super().__init__(store, folder)
        self._partition = partition
        self._local_offset = local_offset

    async def manifest(self, remote: RemoteLog) -> Listing:
        """Read the committed manifest, which every upload needs."""
        offsets = range(min(remote.start_offset, remote.end_offset - 1), remote.end_offset)
        try:
            return await self._listing_of(remote.manifest, offsets, stops_uploads=True)
        except RemoteStorageUnavailable as error:
            if "object" in error.facts and replacements(await self.names(), remote):
                raise RemoteStorageUnavailable(error.message, hint=_REPLACED_HINT, **error.facts) from None
            raise

    async def page(self, page: Extent, *, stops_uploads: bool = False) -> Listing:
        """Read a page. `stops_uploads` says that the caller cannot upload without it."""
        return await self._listing_of(page.name, range(page.base_offset, page.next_offset), stops_uploads=stops_uploads)

    async def _listing_of(self, name: str, offsets: range, *, stops_uploads: bool) -> Listing:
        try:
            return await self.listing(name)
        except (RemoteDataDamaged, RemoteStorageUnavailable) as error:
            if "object" not in error.facts:  # the whole store fails
                raise
            effect = ", and uploads have stopped" if stops_uploads else ""
            remedy = "restore the object in the store" if isinstance(error, RemoteDataDamaged) else error.hint
            is_local = self._local_offset < offsets.stop
            saving = f"copy the records from offset {self._local_offset} on, which are still readable, and then "
            raise type(error)(
                f"offsets {offsets.start} to {offsets.stop - 1} cannot be read{effect}: {error.message}",
                hint=f"{remedy}; only if the object is lost for good, {saving if is_local else ''}"
                f"give up these and all older records with {last_resort(self._partition, offsets.stop)}",
                first_offset=offsets.start,
                next_offset=offsets.stop,
                **error.facts,
            ) from None
