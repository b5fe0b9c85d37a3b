"""The components behind the SQS and MNS APIs: one for the queues and their move tasks, and one for messages."""

from __future__ import annotations

from logcluster.node.component import Component
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.relay import RelayComponent
from logcluster.node.context import NodeContext
from logcluster.protocols.sqs.queues.message_requests import CloudMessageRequests
from logcluster.protocols.sqs.queues.moves import MoveEnvironment, MoveTasks
from logcluster.protocols.sqs.queues.queue_requests import CloudQueueRequests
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


class CloudMessaging(Component):
    """It has no state of its own.

    Attributes:
        messages: implements `CloudMessages`.
    """

    def __init__(self, context: NodeContext) -> None:
        components = context.components
        self.messages = CloudMessageRequests(
            entries=components.require(CloudQueues).definitions,
            relay=components.require(RelayComponent).relay,
            leases=components.require(LeasesComponent).leases,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
            clock=context.clock,
            random_bits=context.entropy.stream("message-ids").getrandbits,
        )
