"""The component that takes a broker's part of a backup's cut, and imports restored state."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.broker.backup.clearing import StateClearing
from logcluster.broker.backup.cloud_queues import CloudQueueBackups
from logcluster.broker.backup.cuts import LocalCuts
from logcluster.broker.backup.imports import ImportTarget, StateImports
from logcluster.broker.backup.ports import ProtocolTopic
from logcluster.broker.requests.backup_state import BackupStateRequests
from logcluster.node.component import Component
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.components.groups import Groups
from logcluster.node.components.queues import Queues
from logcluster.node.components.schedules import Schedules
from logcluster.node.components.transactions import Transactions
from logcluster.node.context import NodeContext


class BackupState(Component):
    """It must be listed after all coordinators.

    Args:
        protocol_topics: the internal topics that protocols keep, by name.
    """

    def __init__(self, context: NodeContext, protocol_topics: Mapping[str, ProtocolTopic]) -> None:
        require = context.components.require
        schedules = require(Schedules)
        coordinators = (require(Groups), require(Transactions), require(Queues), schedules)
        self.cuts = LocalCuts(
            [coordinator.runtime for coordinator in coordinators],
            protocol_topics=protocol_topics,
            store=require(CoordinatorStore).store,
            replicas=context.replicas,
            image=context.image,
            clock=context.clock,
        )
        context.replicas.compactor.is_postponed = self.cuts.postpones_compaction
        targets = [ImportTarget(item.topic, item.runtime, item.runtime.codec) for item in coordinators]
        imports = StateImports(targets, schedules=schedules.host, protocol_topics=protocol_topics, image=context.image)
        cloud = CloudQueueBackups(require(CatalogComponent).catalog, context.loader)
        cleared = {item.topic.name: item.runtime for item in (require(Queues), schedules, require(Transactions))}
        clearing = StateClearing(cleared, schedules=schedules.dispatcher, image=context.image)
        self.requests = BackupStateRequests(self.cuts, imports, clearing, cloud, access=context.access)

    async def close(self) -> None:
        self.cuts.close()
