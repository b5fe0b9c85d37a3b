"""The components of a node. This is the only module that names both the server's parts and the protocols."""

from __future__ import annotations

from typing import Final

from logcluster.node.component import Component
from logcluster.node.components.access_keys import resealing
from logcluster.node.components.backup_state import BackupState
from logcluster.node.components.balance import Balance, KnownVoters
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.cluster_time import cluster_time
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.components.core_metrics import CoreMetrics
from logcluster.node.components.exposure import Exposure
from logcluster.node.components.groups import Groups
from logcluster.node.components.health import Health
from logcluster.node.components.history import HistoryKeeper
from logcluster.node.components.internal_services import InternalServices
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.moves import Moves
from logcluster.node.components.queues import Queues
from logcluster.node.components.relay import RelayComponent
from logcluster.node.components.routing import Routing
from logcluster.node.components.schedules import Schedules
from logcluster.node.components.scrub import Scrub
from logcluster.node.components.tiering import TieredStorage
from logcluster.node.components.transactions import Transactions
from logcluster.node.context import ComponentFactory, NodeContext
from logcluster.protocols.grpc.component import BrokerServices, ClusterServices, DataServices
from logcluster.protocols.grpc.messaging.component import Messaging
from logcluster.protocols.mqtt.admin.component import MqttOperations
from logcluster.protocols.mqtt.sessions.component import MqttSessions
from logcluster.protocols.sqs.queues.component import CloudMessaging, CloudQueues


def on_brokers(factory: ComponentFactory) -> ComponentFactory:
    """Omit a component on nodes that have only the controller role."""
    return lambda context: factory(context) if context.config.is_broker else None


def _backup_state(context: NodeContext) -> Component:
    return BackupState(context, context.components.require(MqttSessions).backups)


def _kafka(context: NodeContext) -> Component | None:
    if not context.config.listeners.kafka_port:
        return None
    from logcluster.protocols.kafka.component import Kafka  # slow to import, so only nodes with a Kafka port load it

    return Kafka(context)


def _amqp(context: NodeContext) -> Component | None:
    if not context.config.listeners.amqp_port:
        return None
    from logcluster.protocols.amqp.component import Amqp

    return Amqp(context)


def _mqtt(context: NodeContext) -> Component | None:
    if not context.config.listeners.mqtt_port:
        return None
    from logcluster.protocols.mqtt.listener.component import Mqtt

    return Mqtt(context)


def _sqs(context: NodeContext) -> Component | None:
    if not context.config.listeners.sqs_port:
        return None
    from logcluster.protocols.sqs.listener.component import Sqs

    return Sqs(context)


COMPONENTS: Final[tuple[ComponentFactory, ...]] = (
    CoreMetrics,
    cluster_time,
    DataServices,
    ClusterServices,
    InternalServices,
    Moves,
    Balance,
    resealing,
    on_brokers(HistoryKeeper),
    on_brokers(KnownVoters),
    on_brokers(CoordinatorStore),
    on_brokers(Groups),
    on_brokers(Transactions),
    on_brokers(Queues),
    on_brokers(Schedules),
    on_brokers(CatalogComponent),
    on_brokers(RelayComponent),
    on_brokers(Routing),
    on_brokers(LeasesComponent),
    on_brokers(CloudQueues),
    on_brokers(CloudMessaging),
    on_brokers(MqttSessions),
    on_brokers(MqttOperations),
    on_brokers(Messaging),
    on_brokers(_backup_state),
    on_brokers(BrokerServices),
    on_brokers(Scrub),
    on_brokers(TieredStorage),
    on_brokers(_kafka),
    on_brokers(_amqp),
    on_brokers(_mqtt),
    on_brokers(_sqs),
    Health,
    Exposure,
)
"""Built and started from top to bottom, and closed from bottom to top.

The order determines the order of tasks, so changing it changes what a simulator seed does.
"""
