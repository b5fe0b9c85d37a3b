"""Binds a broker to the first metadata that it gets, so that it never joins another cluster with the same ID.

Voters that are all started on empty volumes bootstrap such a cluster. See `ClusterRecord.history_id`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.errors import CorruptLog, Overloaded
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.runtime.scope import TaskScope
from logcluster.storage.checkpoints import HISTORY_FILE, read_checked, write_checked

RETRY_MS: Final = 10_000


class HistoryKeeper(Component):
    """Keeps the lifecycle's history ID across restarts. Without an intact file, the broker learns it again."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._scope = TaskScope("history", on_fault=context.on_fault)

    async def start(self) -> None:
        context = self._context
        with suppress(OSError, CorruptLog):
            if (content := read_checked(context.filesystem, context.logs.directory, HISTORY_FILE)) is not None:
                context.lifecycle.history_id = bytes.fromhex(content["history_id"])
        context.loader.subscribe(self)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Adopt the history of the first image."""
        if self._context.lifecycle.history_id is None and image.cluster_id:
            self._context.lifecycle.history_id = image.history_id
            self._scope.spawn(self._store(image.history_id), name="store")

    async def _store(self, history_id: bytes) -> None:
        context, content = self._context, {"history_id": history_id.hex()}
        write = partial(write_checked, context.filesystem, context.logs.directory, HISTORY_FILE, content)
        while True:
            try:
                return await context.disk.run(write)
            except OSError, Overloaded:
                await context.clock.sleep_ms(RETRY_MS)

    async def close(self) -> None:
        await self._scope.close()
