"""Keeps a partition's first upload out of a store that has replaced the cluster's real one.

Later uploads are guarded by the partition's own manifest. The first has only the objects of other partitions to go by.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from logcluster.broker.tiering.folder import last_resort
from logcluster.broker.tiering.sharing import is_readable
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.tiering.names import parse_name, partition_folder
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.objects.remote_partition import MISSING_HINT
from logcluster.objects.store import ObjectStore

WITNESSES_MAX: Final = 4
"""How many partitions one check looks for."""


class _Witness(NamedTuple):
    name: TopicPartition
    folder: str
    remote: RemoteLog


class LocationCheck:
    """The check of one broker. After a refusal it tries other partitions, so that lost ones cannot block it forever."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self._skipped_count = 0

    async def check(self, store: ObjectStore) -> None:
        """Return if the store has committed objects, or if no partition has any.

        Raises:
            RemoteStorageUnavailable: it has none, or cannot be used.
        """
        skipped_count = self._skipped_count
        witnesses = self._witnesses(skipped_count)
        if skipped_count and not witnesses:
            skipped_count = self._skipped_count = 0
            witnesses = self._witnesses(0)
        for witness in witnesses:
            if await _has_objects(store, witness):
                return
        if witnesses:
            self._skipped_count = skipped_count + len(witnesses)
            first = witnesses[0]
            raise RemoteStorageUnavailable(
                "nothing is uploaded, because the object store lacks the objects that the cluster has uploaded for "
                + ", ".join(str(witness.name) for witness in witnesses),
                hint=f"{MISSING_HINT}; only if its objects are lost for good, copy what is still readable of each of "
                "these partitions, and then give up its uploaded records, as in "
                + last_resort(first.name, first.remote.end_offset),
            )

    def _witnesses(self, skipped_count: int) -> list[_Witness]:
        return list(islice(_uploaded(self._image()), skipped_count, skipped_count + WITNESSES_MAX))


def _uploaded(image: MetadataImage) -> Iterator[_Witness]:
    for topic in image.topics.values():
        for index, remote in topic.remote_logs.items():
            if remote.has_records:
                folder = partition_folder(image.cluster_id, TopicIdPartition(topic.topic_id, index))
                yield _Witness(TopicPartition(topic.name, index), folder, remote)


async def _has_objects(store: ObjectStore, witness: _Witness) -> bool:
    if await is_readable(store, f"{witness.folder}/{witness.remote.manifest}"):
        return True
    # The manifest alone may be lost, or just replaced. A later revision may have been written to the wrong store.
    names = [parse_name(path.rpartition("/")[2]) async for path in store.names(witness.folder)]
    return any(name is not None and name.revision <= witness.remote.revision for name in names)
