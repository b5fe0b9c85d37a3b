"""The part of a node's wiring that is about transactions; see `node`."""

from __future__ import annotations

from typing import Any

from logcluster.api.transaction_participant_service import OffsetHost, QueueHost, TransactionParticipantServicer
from logcluster.api.transaction_service import TransactionCoordinatorServicer, TransactionServicer
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings, coordinator_of
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.coordinators.transactions.add_batcher import AddBatcher
from logcluster.broker.coordinators.transactions.coordinator_client import CoordinatorClient
from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.broker.coordinators.transactions.participants import ClusterParticipants
from logcluster.broker.coordinators.transactions.prepared import LocalPreparedHost
from logcluster.broker.coordinators.transactions.stored_ids import StoredIds
from logcluster.broker.metadata.controller_client import Channels, ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.markers import MarkerHandler
from logcluster.broker.requests.prepared_records import PreparedRecordChecks
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.broker.requests.transactions import PreparedRequests, TransactionRequests
from logcluster.config import NodeConfig
from logcluster.config.sections import TransactionsSection
from logcluster.core.coordinators.groups.coordinator import GROUP_TOPIC
from logcluster.core.coordinators.transactions.coordinator import TRANSACTION_TOPIC, TransactionCoordinator
from logcluster.core.coordinators.transactions.requests import TransactionSettings
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2_grpc as internal
from logcluster.wire.gen.logcluster.v1 import transactions_pb2_grpc
from logcluster.wire.transaction_records import TransactionRecordCodec


class NodeTransactions:
    """Builds what coordinates transactions on one broker; `start` it once, `close` it once.

    Args:
        store: that of the broker's coordinators, of every kind.
        ids: for producers.

    Attributes:
        prepared: transactions whose records wait for a decision.
        add: how whatever this broker holds becomes part of a transaction.
        participants: whom the coordinator tells of the end; given this broker's groups and queues once they are built.
    """

    def __init__(
        self,
        config: NodeConfig,
        *,
        store: StateStore,
        ids: ProducerIds,
        replicas: ReplicaManager,
        controller: ControllerClient,
        loader: MetadataLoader,
        channels: Channels,
        clock: Clock,
        disk: DiskExecutor,
        on_fault: FaultHandler,
    ) -> None:
        section = config.transactions
        self._broker_id = config.node.id
        self._loader = loader
        self._check_prepared = PreparedRecordChecks(lambda: loader.image, clock=clock, disk=disk)
        self._markers = MarkerHandler(replicas, clock=clock)
        self.participants = ClusterParticipants(
            channels,
            broker_id=config.node.id,
            markers=self._markers,
            image=lambda: loader.image,
            coordinator_of=lambda group: coordinator_of(loader.image, GROUP_TOPIC, group),
        )
        self._scope = TaskScope("transactions", on_fault=on_fault)
        coordinator, codec = TransactionCoordinator(transaction_settings(section)), TransactionRecordCodec()
        self.runtime = CoordinatorRuntime(
            coordinator,
            codec=codec,
            store=store,
            replicas=replicas,
            broker_id=config.node.id,
            clock=clock,
            disk=disk,
            on_fault=on_fault,
        )
        topic = InternalTopic(
            TRANSACTION_TOPIC,
            InternalTopicSettings(
                partitions=section.partitions,
                replication_factor=section.replication_factor,
                replication_setting="transactions.replication_factor",
                voters=len(config.voter_endpoints()),
            ),
            controller=controller,
            metadata=loader,
            shard_key=coordinator.shard_key,
        )
        self.host = LocalTransactionHost(
            coordinator,
            self.runtime,
            topic=topic,
            image=lambda: loader.image,
            participants=self.participants,
            ids=ids,
            clock=clock,
            scope=self._scope,
            stored=StoredIds(store, codec),
            sweep_interval_ms=section.id_expiration_check_interval_ms,
        )
        self.prepared = LocalPreparedHost(coordinator, self.runtime, codec=codec, clock=clock, scope=self._scope)
        client = CoordinatorClient(topic, local=self.host.add, broker_id=config.node.id, channels=channels, clock=clock)
        self.add = AddBatcher(client, scope=self._scope)

    def start(self) -> None:
        """Begin with the shards that are hosted here."""
        self.runtime.start()
        self._scope.spawn(self.host.run_sweeps(), name="sweeps")

    async def close(self) -> None:
        """End every shard."""
        await self.runtime.close()
        await self._scope.close()

    def requests(self, access: Access) -> TransactionRequests:
        """The entry point for the transaction requests of any listener."""
        return TransactionRequests(self.host, image=lambda: self._loader.image, access=access)

    def add_services(
        self,
        server: Any,
        *,
        offsets: OffsetHost,
        queues: QueueHost,
        access: Access,
        quotas: Quotas,
        storage: StorageQuotas,
        is_lane: bool,
    ) -> None:
        """Answer producers and tools on a server; what brokers ask one another is only on the lane."""
        prepared = PreparedRequests(
            self.prepared, access=access, quotas=quotas, storage=storage, check_records=self._check_prepared
        )
        servicer = TransactionServicer(self.requests(access), prepared, coordinator_id=self._broker_id)
        transactions_pb2_grpc.add_TransactionServiceServicer_to_server(servicer, server)
        if is_lane:
            coordinator = TransactionCoordinatorServicer(self.host)
            internal.add_TransactionCoordinatorServiceServicer_to_server(coordinator, server)
            participants = TransactionParticipantServicer(markers=self._markers, offsets=offsets, queues=queues)
            internal.add_TransactionParticipantServiceServicer_to_server(participants, server)


def transaction_settings(section: TransactionsSection) -> TransactionSettings:
    """The coordinator's settings out of the configuration."""
    return TransactionSettings(
        timeout_ms=section.timeout_default_ms,
        timeout_ms_max=section.timeout_max_ms,
        id_expiration_ms=section.id_expiration_ms,
        check_back_delay_ms=section.check_back_delay_ms,
        check_back_delay_max_ms=section.check_back_delay_max_ms,
        check_back_count_max=section.check_back_count_max,
    )
