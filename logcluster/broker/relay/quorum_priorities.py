"""Turns the priorities of a quorum queue on when its first message with a priority is published.

Ranking costs the leader time for every message, and most quorum queues never need it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.relay.carriers import Carrier, Parcel, Results
from logcluster.core.catalog.queue_topics import PRIORITY_MAX_KEY, QUORUM_PRIORITY_MAX, ranks_on_demand
from logcluster.core.controller.requests import AlterGroupConfig
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.named_queues import catalog_epoch_of
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.record.priority import may_have_priority
from logcluster.runtime.scope import TaskScope

WAIT_MS: Final = 1_000


class QuorumPriorities:
    """Changes the setting of each queue's group once.

    Args:
        change_metadata: sends a request to the controller.
    """

    def __init__(
        self,
        change_metadata: Callable[[AlterGroupConfig], Awaitable[object]],
        *,
        metadata: MetadataLoader,
        scope: TaskScope,
    ) -> None:
        self._change_metadata = change_metadata
        self._metadata = metadata
        self._scope = scope
        self._changing: set[str] = set()

    def notice(self, parcels: Sequence[Parcel]) -> list[asyncio.Task[None]]:
        """Start the changes that these batches need, unless they are in progress, and return them."""
        started = []
        for queue, _, data, _ in parcels:
            if not isinstance(queue, NamedQueue) or not ranks_on_demand(queue) or queue.topic in self._changing:
                continue
            if not _ranks(queue.topic, self._metadata.image) and may_have_priority(data) and not self._scope.is_closed:
                self._changing.add(queue.topic)
                started.append(self._scope.spawn(self._turn_on(queue.topic), name="priorities"))
        return started

    def after(self, changes: Sequence[asyncio.Task[None]], action: Callable[[], None]) -> None:
        """Run an action when the changes are made, or after a moment if the controller is not available."""

        async def wait() -> None:
            await asyncio.wait(changes, timeout=WAIT_MS / 1000)
            action()

        if not self._scope.is_closed:
            self._scope.spawn(wait(), name="priorities")

    async def _turn_on(self, group: str) -> None:
        request = AlterGroupConfig(
            group=group,
            set_values={PRIORITY_MAX_KEY: str(QUORUM_PRIORITY_MAX)},
            unset_keys=(),
            catalog_epoch=catalog_epoch_of(self._metadata.image),
        )
        with suppress(LogClusterError):  # the next batch with a priority repeats this
            await self._change_metadata(request)
            await self._metadata.wait_until(partial(_ranks, group), timeout_ms=WAIT_MS)
        self._changing.discard(group)


class PrioritizingCarrier:
    """A `Carrier` that confirms a queue's first message with a priority only when the queue ranks its messages."""

    def __init__(self, carrier: Carrier, priorities: QuorumPriorities) -> None:
        self.transactional_id = carrier.transactional_id
        self._carrier = carrier
        self._priorities = priorities

    def send(self, broker: BrokerRegistration, parcels: Sequence[Parcel], results: Results) -> None:
        """See `Carrier.send`."""
        if changes := self._priorities.notice(parcels):
            self._carrier.send(
                broker, parcels, lambda errors: self._priorities.after(changes, partial(results, errors))
            )
        else:
            self._carrier.send(broker, parcels, results)


def _ranks(group: str, image: MetadataImage) -> bool:
    return image.group_config(group).get(PRIORITY_MAX_KEY, "0") != "0"
