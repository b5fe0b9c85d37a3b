"""The services that every component of a node can use. `context_builder` creates them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from logcluster.broker.forwarding import Forwarder
from logcluster.broker.health.isolation import Isolation
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.metadata.session import BrokerLifecycle
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.config.live import LiveSettings
from logcluster.config.node import NodeConfig
from logcluster.core.health.evidence import Evidence
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.node.authentication import NodeAuthentication
from logcluster.node.component import Component, Components
from logcluster.node.quorum import NodeQuorum
from logcluster.node.security import NodeSecurity
from logcluster.node.status.replica_directory import HostedReplicas
from logcluster.node.status.report import NodeFacts, NodeStatus
from logcluster.objects.store import ObjectStore
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.open_files import OpenFiles
from logcluster.runtime.scope import FaultHandler
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.file_cache import FileCache
from logcluster.storage.kv_store import KeyValueStore
from logcluster.storage.log_manager import LogManager


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeContext:
    """The only argument of a component's constructor. Every field is complete before the first component is built."""

    config: NodeConfig
    """The configuration that the node started with. Read dynamic settings from `settings` instead."""
    settings: LiveSettings
    incarnation_id: bytes
    """Identifies this run of the process."""
    feature_level_max: int
    components: Components
    on_fault: FaultHandler
    """Logs an error that a task cannot recover from, and stops the node."""
    status: NodeStatus
    facts: Callable[[], NodeFacts]

    # Time, randomness and I/O. The simulator replaces all of these.
    clock: Clock
    """Its `now_ms` is the cluster time."""
    credential_clock: Clock
    """For credentials, whose times are set outside the cluster."""
    entropy: Entropy
    disk: DiskExecutor
    filesystem: FileCache
    open_store: Callable[[str], KeyValueStore]
    open_object_store: Callable[[], ObjectStore] | None
    """Replaces the store that `tiering.url` names."""
    turns: LoopBudget
    """Shared by all long-running work on the event loop."""
    turn_end: TurnEnd

    # The cluster.
    channels: ChannelPool
    """Connections to other nodes."""
    quorum: NodeQuorum
    controller_client: ControllerClient
    loader: MetadataLoader
    lifecycle: BrokerLifecycle
    evidence: Evidence
    isolation: Isolation
    producer_ids: ProducerIds

    # The partitions that this node hosts.
    logs: LogManager
    replicas: ReplicaManager
    hosted: HostedReplicas

    # Authentication, authorization and limits, shared by all listeners.
    security: NodeSecurity
    authentication: NodeAuthentication
    access: Access
    quotas: Quotas
    storage_quotas: StorageQuotas
    pools: Pools
    request_budget: RequestBudget
    open_files: OpenFiles
    shared_connections: SharedConnections
    """The MQTT and SQS listeners assign it to their `Slots.shared`."""

    # Request handlers, shared by all listeners.
    produce: ProduceHandler
    fetch: FetchHandler
    offsets: OffsetRequests
    admin: AdminRequests
    forwarder: Forwarder
    """Appends batches that the broker itself creates, on whichever broker leads the partition."""
    add_to_transaction: AddToTransaction

    @property
    def node_id(self) -> int:
        return self.config.node.id

    def image(self) -> MetadataImage:
        """Return the current cluster metadata."""
        return self.loader.image


ComponentFactory = Callable[[NodeContext], Component | None]
"""Builds a component, or returns None if the node's configuration does not call for it."""
