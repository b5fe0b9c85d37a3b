"""The components of a node. This is the only module that names both the server's parts and the protocols."""

from __future__ import annotations

from typing import Final

from logcluster.node.access_keys import resealing
from logcluster.node.backup_state import BackupState
from logcluster.node.balance import Balance, KnownVoters
from logcluster.node.catalog import CatalogComponent
from logcluster.node.cloud_queues import CloudMessaging, CloudQueues
from logcluster.node.cluster_time import cluster_time
from logcluster.node.component import Component
from logcluster.node.context import ComponentFactory, NodeContext
from logcluster.node.coordinator_store import CoordinatorStore
from logcluster.node.core_metrics import CoreMetrics
from logcluster.node.exposure import Exposure
from logcluster.node.groups import Groups
from logcluster.node.grpc_components import BrokerServices, ClusterServices, DataServices
from logcluster.node.health import Health
from logcluster.node.history import HistoryKeeper
from logcluster.node.leases import LeasesComponent
from logcluster.node.messaging import Messaging
from logcluster.node.moves import Moves
from logcluster.node.mqtt_admin import MqttOperations
from logcluster.node.mqtt_sessions import MqttSessions
from logcluster.node.queues import Queues
from logcluster.node.relay import RelayComponent
from logcluster.node.routing import Routing
from logcluster.node.schedules import Schedules
from logcluster.node.scrub import Scrub
from logcluster.node.services import InternalServices
from logcluster.node.tiering import TieredStorage
from logcluster.node.transactions import Transactions


def on_brokers(factory: ComponentFactory) -> ComponentFactory:
    """Omit a component on nodes that have only the controller role."""
    return lambda context: factory(context) if context.config.is_broker else None


def _backup_state(context: NodeContext) -> Component:
    return BackupState(context, context.components.require(MqttSessions).backups)


def _kafka(context: NodeContext) -> Component | None:
    if not context.config.listeners.kafka_port:
        return None
    from logcluster.node.kafka import Kafka  # slow to import, so only nodes with a Kafka port load it

    return Kafka(context)


def _amqp(context: NodeContext) -> Component | None:
    if not context.config.listeners.amqp_port:
        return None
    from logcluster.node.amqp import Amqp

    return Amqp(context)


def _mqtt(context: NodeContext) -> Component | None:
    if not context.config.listeners.mqtt_port:
        return None
    from logcluster.node.mqtt import Mqtt

    return Mqtt(context)


def _sqs(context: NodeContext) -> Component | None:
    if not context.config.listeners.sqs_port:
        return None
    from logcluster.node.sqs import Sqs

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
