"""The component that defines the queues of the SQS and MNS APIs, and runs their move tasks."""

from __future__ import annotations

from logcluster.broker.cloud.moves import MoveEnvironment, MoveTasks
from logcluster.broker.requests.cloud_queues import CloudQueueRequests
from logcluster.node.catalog import CatalogComponent
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.leases import LeasesComponent
from logcluster.node.queues import Queues
from logcluster.runtime.scope import TaskScope


class CloudQueues(Component):
    """The cloud queues on one broker. It has a task only for each move task that it runs.

    Attributes:
        definitions: implements `CloudDefinitions`.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        catalog = context.components.require(CatalogComponent).catalog
        leases = context.components.require(LeasesComponent).leases

        environment = context.components.require(Queues).host.environment
        environment.named_queue_of = catalog.view.queue_of_topic
        environment.is_catalog_current = lambda: catalog.is_current or not catalog.exists
        self.definitions = CloudQueueRequests(
            catalog,
            leases,
            access=context.access,
            quotas=context.quotas,
            clock=context.clock,
            random_id=context.entropy.random_id,
        )
        self._scope = TaskScope("move-tasks", on_fault=context.on_fault)
        self._moves = MoveTasks(
            MoveEnvironment(
                broker_id=context.node_id,
                catalog=catalog,
                leases=leases,
                metadata=context.loader,
                storage=context.storage_quotas,
                access=context.access,
                clock=context.clock,
                scope=self._scope,
            )
        )

    async def start(self) -> None:
        self._context.loader.subscribe(self._moves)

    async def close(self) -> None:
        await self._scope.close()
