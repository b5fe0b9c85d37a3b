"""The component that serves AMQP 0-9-1 clients. It is imported only if `listeners.amqp_port` is set."""

from __future__ import annotations

from logcluster.config.sections import AmqpSection
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.routing import Routing
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.protocols.amqp.connection import AmqpConnection
from logcluster.protocols.amqp.handshake import FRAME_BYTES_MAX, Tuning
from logcluster.protocols.amqp.listener import RULES, AmqpListener
from logcluster.protocols.amqp.metrics import amqp_source
from logcluster.protocols.connections.component import ClientPort, node_services


class Amqp(ClientPort):
    """The AMQP listener."""

    listener: AmqpListener

    def __init__(self, context: NodeContext) -> None:
        catalog = context.components.require(CatalogComponent).catalog
        listener = AmqpListener(
            AmqpConnection,
            node_services(context, RULES),
            context.components.require(Routing).requests,
            cluster_id=context.config.cluster.id,
            offer=_offer(context.config.amqp),
            random_id=context.entropy.random_id,
            is_disk_full=lambda: context.logs.space.room >= DiskSpaceLevel.FULL,
            find_queue=lambda host, name: catalog.view.queue(host, name),  # noqa: PLW0108 - the view is replaced
        )
        super().__init__(context, listener)
        self._configure(context.config.amqp)
        context.settings.watch(lambda current: current.amqp, self._configure)

    def _configure(self, section: AmqpSection) -> None:
        self.listener.offer = _offer(section)
        self.listener.consumer_timeout_ms = section.consumer_timeout_ms

    def add_metrics(self, metrics: NodeMetrics) -> None:
        listener, catalog = self.listener, self._context.components.require(CatalogComponent).catalog
        super().add_metrics(metrics)
        metrics.add(amqp_source(listener, listener.totals, catalog))


def _offer(section: AmqpSection) -> Tuning:
    return Tuning(section.channels_max, FRAME_BYTES_MAX, section.heartbeat_s)
