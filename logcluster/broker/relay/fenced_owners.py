"""Decides when the light queues of a fenced broker are given up, so that their publishers need not wait for it."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.health.isolation import ISOLATED_AFTER_MS
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.relay.reply_names import is_reply_queue
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope

CLOSING_MS: Final = 1_000
"""How long an isolated broker takes to close its clients' connections."""


class FencedOwners:
    """A firewall also refuses connections, so a queue is given up only when its owner would be disconnected anyway.

    It is then deleted, which cancels its consumer if that still runs. No queue continues with a gap.
    """

    def __init__(self, catalog: Catalog, *, session_timeout_ms: int, clock: Clock, scope: TaskScope) -> None:
        self._catalog = catalog
        self._grace_ms = session_timeout_ms + ISOLATED_AFTER_MS + CLOSING_MS
        self._clock = clock
        self._scope = scope
        self._fenced_at_ms: dict[int, int] = {}
        self._deleting: set[int] = set()

    def follow(self, image: MetadataImage) -> None:
        """Note since when each broker has been fenced."""
        known, now_ms = self._fenced_at_ms, self._clock.monotonic_ms()
        self._fenced_at_ms = {key: known.get(key, now_ms) for key, one in image.brokers.items() if one.is_fenced}

    def is_overdue(self, broker_id: int) -> bool:
        """Whether a broker has been fenced for so long that it has closed its connections, if it runs."""
        fenced_at_ms = self._fenced_at_ms.get(broker_id)
        return fenced_at_ms is not None and self._clock.monotonic_ms() - fenced_at_ms >= self._grace_ms

    def on_refused(self, queue: NamedQueue) -> None:
        """The broker of a light queue has refused a connection."""
        if queue.owner is None or is_reply_queue(queue) or not self.is_overdue(queue.owner.broker_id):
            return
        if queue.id not in self._deleting and not self._scope.is_closed:
            self._deleting.add(queue.id)
            self._scope.spawn(self._delete(queue), name="delete-lost-queue")

    async def _delete(self, queue: NamedQueue) -> None:
        with suppress(LogClusterError):  # the publisher's next attempt repeats this
            await self._catalog.delete_queue(queue, queue.owner)
        self._deleting.discard(queue.id)
