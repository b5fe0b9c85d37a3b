"""Lists the definitions of cloud queues for a backup, and creates those of a restore."""

from __future__ import annotations

import heapq
from typing import Final

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.core.catalog import cloud_rules
from logcluster.core.catalog.cloud_entries import ATTRIBUTE_NAMES, Alter, CloudEntry, Create
from logcluster.core.catalog.sizes import size_of
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.standby_topics import accepts_import
from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import KIB

PAGE_QUEUES_MAX: Final = 1_000
PAGE_SIZE_BYTES: Final = 512 * KIB
METADATA_WAIT_MS: Final = 5_000


class CloudQueueBackups:
    """Checks no ACLs. Only the topic of a restore or a standby is adopted, so no queue in use can be changed."""

    def __init__(self, catalog: Catalog, metadata: MetadataLoader) -> None:
        self._catalog, self._metadata = catalog, metadata

    async def page(self, after_name: str) -> list[CloudEntry]:
        """Return some of the next queues by name, or none at the end. This creates no catalog."""
        if self._catalog.exists:
            await self._catalog.ready()
        entries, page, size_bytes = self._catalog.view.cloud_entries, [], 0
        for name in heapq.nsmallest(PAGE_QUEUES_MAX, (name for name in entries if name > after_name)):
            page.append(entries[name])
            size_bytes += size_of(entries[name])
            if size_bytes >= PAGE_SIZE_BYTES:
                break
        return page

    async def restore(self, entry: CloudEntry, standby_source: str) -> None:
        """Create a queue on its restored topic. A standby also replaces the attributes and tags of an existing one.

        Raises:
            InvalidRequest: the definition is invalid, or the topic is not being restored.
            PreconditionFailed: the queue exists with other attributes, or cannot adopt the topic.
        """

        def is_restoring(image: MetadataImage) -> bool:
            topic = image.topic_by_name(entry.topic)
            return topic is not None and accepts_import(topic, standby_source)

        cloud_rules.check_entry(entry)
        if not await self._metadata.wait_until(is_restoring, timeout_ms=METADATA_WAIT_MS):
            raise InvalidRequest(f"topic {entry.topic!r} is not being restored", topic=entry.topic)
        compared = () if standby_source else ATTRIBUTE_NAMES
        stored = await self._catalog.change_cloud_queue(entry, Create(entry, compared, is_restored=True))
        if standby_source and (stored.attributes, stored.tags) != (entry.attributes, entry.tags):
            await self._catalog.change_cloud_queue(stored, _replacing(stored, entry))


def _replacing(stored: CloudEntry, wanted: CloudEntry) -> Alter:
    attributes = {
        name: value
        for name in ATTRIBUTE_NAMES
        if (value := getattr(wanted.attributes, name)) != getattr(stored.attributes, name)
    }
    return Alter(attributes, {**dict.fromkeys(stored.tags), **wanted.tags}, wanted.modified_ms)
