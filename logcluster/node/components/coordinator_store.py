"""The component that owns what all coordinators of a broker share: their key-value store and their load metrics."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.store import StateStore
from logcluster.core.coordinators.machine import Coordinator, RecordCodec
from logcluster.model.errors import StorageFailure
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.metrics.group_sources import ShardLoads
from logcluster.runtime import logs
from logcluster.storage.kv_store import KeyValueStore
from logcluster.storage.shard_store import ShardStore, begin_anew_after_boot

log = logs.get_logger("node")


class CoordinatorStore(Component):
    """The store of all coordinators on this broker. It must be listed before them, so that it is closed after them."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self.store = StateStore(
            ShardStore(_open_derived_store(context)),
            broker_id=context.node_id,
            disk=context.disk,
            cache_keys_max=context.config.groups.cache_keys_max,
            is_live=lambda: context.replicas.is_live,
            on_fault=context.on_fault,
        )
        context.loader.subscribe(self.store)
        self.loads = ShardLoads(context.clock)
        context.settings.watch(lambda current: current.groups.cache_keys_max, self._set_cache_keys_max)

    def _set_cache_keys_max(self, cache_keys_max: int) -> None:
        self.store.cache_keys_max = cache_keys_max

    def runtime(self, coordinator: Coordinator[Any, Any], codec: RecordCodec[Any]) -> CoordinatorRuntime:
        """Create the runtime of a coordinator, subscribed to the metadata. The caller starts and closes it."""
        context = self._context
        runtime = CoordinatorRuntime(
            coordinator,
            codec=codec,
            store=self.store,
            replicas=context.replicas,
            broker_id=context.node_id,
            clock=context.clock,
            disk=context.disk,
            on_fault=context.on_fault,
            allowance_ms=context.lifecycle.pauses.allowance_ms,
            turn_end=context.turn_end,
        )
        runtime.may_be_replaced = lambda shard: context.isolation.successor(shard) is not None
        runtime.on_limit = context.pools.report
        runtime.listen(self.loads)
        context.loader.subscribe(runtime)
        return runtime

    async def close(self) -> None:
        await self.store.close()


def _open_derived_store(context: NodeContext) -> KeyValueStore:
    """Open the store. It can be rebuilt from the logs, so it is discarded if it is damaged or may be incomplete."""
    path = f"{context.config.data.dir}/coordinators"
    try:
        store = context.open_store(path)
    except StorageFailure as error:
        log.warning("coordinator_store_begun_anew", error=error.message)
        with suppress(OSError):
            context.filesystem.remove_tree(path)
        store = context.open_store(path)
    if begin_anew_after_boot(store, context.filesystem.boot_id()):
        log.info("coordinator_store_of_earlier_boot", path=path)
    return store
