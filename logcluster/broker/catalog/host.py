"""Starts and ends the catalog's leader on this broker, and passes requests to it."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.feed import Feed
from logcluster.broker.catalog.leader import CatalogLeader, load_rules
from logcluster.broker.coordinators.journaled import Committer, JournaledHost
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.core.catalog.records import CATALOG_KEY, Position, StoredCatalog
from logcluster.core.coordinators.machine import Result
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.errors import RequestTimedOut
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Interrupter
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb

log = get_logger("coordinators")

SHARD: Final = TopicPartition(CATALOG_TOPIC, 0)
CONFIRM_TIMEOUT_MS: Final = 1_000
RESPONSE_MARGIN_MS: Final = 200
"""A change gives up this long before its caller does, so that the caller learns the reason."""


class CatalogHost(JournaledHost):
    """The coordinator's side of `CatalogService`."""

    def __init__(self, environment: CatalogEnvironment, runtime: CoordinatorRuntime) -> None:
        super().__init__(TaskScope("catalog-host", on_fault=environment.on_fault))
        self._environment, self._runtime = environment, runtime
        self._leader: CatalogLeader | None = None
        self._requests = Interrupter()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._leader is not None:
            self._leader.on_metadata(delta)

    def _unload(self, name: TopicPartition) -> None:
        if self._leader is not None:
            self._leader.stop()
        self._leader = None
        self._requests.interrupt()

    async def _lead(self, name: TopicPartition) -> None:
        shard = self._runtime.shard_of(CATALOG_KEY)
        assert shard.epoch is not None
        committed = StoredCatalog()
        if CATALOG_KEY in shard.held:
            committed.values = dict(shard.held[CATALOG_KEY].entity.values)
        # No earlier leadership has used a sequence beyond the end of the log, so queue IDs are never repeated.
        position = Position(shard.epoch, shard.partition.log.log_end_offset)
        feed = Feed(self._environment, committed, position, self._confirm_leadership)
        committer = Committer(
            shard,
            CATALOG_KEY,
            self._environment.clock,
            on_delay=lambda error: log.warning("catalog_change_delayed", error=error.message),
            check=partial(self._runtime.serving_shard_of, CATALOG_KEY),
            uses_reserve=True,
        )
        rules = await load_rules(self._environment, committed, position.sequence)
        self._leader = CatalogLeader(self._environment, committer, rules, feed)
        self._leader.start(self._scope)
        self._changed.notify()

    async def _confirm_leadership(self) -> None:
        """A broker that may be fenced may also have been replaced. Only the real leader can commit a barrier record."""
        if self._environment.may_be_fenced():
            await self._runtime.submit(
                CATALOG_KEY, lambda *_: Result(response=None), timeout_ms=CONFIRM_TIMEOUT_MS, is_linearizable=True
            )

    async def _serving(self) -> CatalogLeader:
        return await self._loaded(SHARD, lambda: self._leader)

    async def follow(self, request: pb.FollowCatalogRequest) -> pb.FollowCatalogResponse:
        return await (await self._serving()).feed.follow(request)

    async def change(self, request: pb.ChangeCatalogRequest, timeout_ms: int) -> pb.ChangeCatalogResponse:
        """Make a change. Cancellation: it may be made."""
        leader = await self._serving()
        try:
            async with self._requests.guard(max(1, timeout_ms - RESPONSE_MARGIN_MS)):
                return await leader.change(request)
        except TimeoutError:
            reason = "" if leader.problem is None else f": {leader.problem}"
            raise RequestTimedOut(f"the change of the catalog did not finish in time{reason}") from None
