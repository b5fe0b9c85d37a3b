"""The component that stores and follows the catalog of exchanges, queues and bindings."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from logcluster.broker.catalog.client import CatalogClient
from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.host import CatalogHost
from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.peers import Peers
from logcluster.broker.relay.consuming.roll_call import call_roll
from logcluster.broker.requests.admin.forwarding import send
from logcluster.broker.requests.admin.operation import AdminRequest, AdminResult
from logcluster.core.catalog.records import CatalogCoordinator
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.routing.entries import NamedQueue
from logcluster.node.component import Component, RpcServer
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.components.queues import Queues
from logcluster.node.context import NodeContext
from logcluster.node.services.catalog_service import CatalogServicer
from logcluster.wire.catalog_records import CatalogRecordCodec
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2_grpc


class CatalogComponent(Component):
    """The catalog on one broker. It does nothing until the catalog's topic exists.

    Attributes:
        catalog: reads and changes the catalog.
        count_letters: see `CatalogEnvironment`. The relay sets it.
    """

    count_letters: Callable[[NamedQueue], Awaitable[int]]

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        environment = CatalogEnvironment(
            broker_id=context.node_id,
            metadata=context.loader,
            clock=context.clock,
            pools=context.pools,
            replicas_per_user_max=lambda: context.settings.current.broker.replicas_per_user_max,
            turns=context.turns,
            on_fault=context.on_fault,
            may_be_fenced=context.lifecycle.may_be_fenced,
            session_timeout_ms=context.config.broker.session_timeout_ms,
            pauses=context.lifecycle.pauses,
            failure_grace_ms=context.config.queues.failure_grace_ms,
            refuses_connections=self._refuses_connections,
            change_metadata=self.change_metadata,
            author_has_read=context.access.author_has_read,
            count_letters=lambda queue: self.count_letters(queue),  # noqa: PLW0108
        )
        self._runtime = context.components.require(CoordinatorStore).runtime(CatalogCoordinator(), CatalogRecordCodec())
        self._host = CatalogHost(environment, self._runtime)
        self._runtime.listen(self._host)
        settings = InternalTopicSettings(
            partitions=1,
            replication_factor=context.config.queues.replication_factor,
            replication_setting="queues.replication_factor",
            voters=len(context.config.voter_endpoints()),
        )
        self._client = CatalogClient(
            environment,
            topic=InternalTopic(CATALOG_TOPIC, settings, controller=context.controller_client, metadata=context.loader),
            host=self._host,
            peers=Peers(context.channels, broker_id=context.node_id, clock=context.clock),
        )
        self.catalog: Catalog = self._client
        queues = context.components.require(Queues).host.environment
        queues.named_queue_of = self.catalog.view.queue_of_topic
        queues.is_catalog_current = lambda: self.catalog.is_current or not self.catalog.exists

    def add_services(self, server: RpcServer) -> None:
        server.add_internal(catalog_pb2_grpc.add_CatalogServiceServicer_to_server, CatalogServicer(self._host))

    async def start(self) -> None:
        self._runtime.start()
        self._context.loader.subscribe(self._host)
        self._context.loader.subscribe(self._client.follower)

    def end_waits(self) -> None:
        self._host.stop()

    async def close(self) -> None:
        await self._client.close()
        await self._host.close()
        await self._runtime.close()

    async def _refuses_connections(self, broker: BrokerRegistration) -> bool:
        return await call_roll(self._context.channels, broker, leader_id=self._context.node_id) == "refused"

    async def change_metadata(self, request: AdminRequest) -> AdminResult:
        """Send a request to the controller, and repeat it if its outcome is unknown."""
        return await self._context.controller_client.call(
            lambda channel, timeout_s: send(channel, request, timeout_s=timeout_s), retry_unknown=True
        )
