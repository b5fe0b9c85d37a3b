"""The component that coordinates transactions."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings, coordinator_of
from logcluster.broker.coordinators.transactions.add_batcher import AddBatcher
from logcluster.broker.coordinators.transactions.coordinator_client import CoordinatorClient
from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.broker.coordinators.transactions.participants import ClusterParticipants
from logcluster.broker.coordinators.transactions.prepared import LocalPreparedHost
from logcluster.broker.coordinators.transactions.resent_batches import ResentBatches
from logcluster.broker.coordinators.transactions.stored_ids import StoredIds
from logcluster.broker.peers import Peers
from logcluster.broker.requests.markers import MarkerHandler
from logcluster.broker.requests.prepared_records import PreparedRecordChecks
from logcluster.broker.requests.refused_batches import StoredBatches
from logcluster.broker.requests.transactions import PreparedRequests, TransactionRequests
from logcluster.config.sections import TransactionsSection
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.coordinators.transactions.requests import TransactionSettings
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, RefusalReport, TransactionIdentity
from logcluster.node.component import Component, Components, RpcServer
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.components.groups import Groups
from logcluster.node.components.queues import Queues
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.metrics.transaction_sources import TransactionSource
from logcluster.node.services.transaction_coordinator_service import TransactionCoordinatorServicer
from logcluster.node.services.transaction_participant_service import TransactionParticipantServicer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2_grpc as internal
from logcluster.wire.transaction_records import TransactionRecordCodec


class Transactions(Component):
    """The transaction coordinator of one broker, with its services and metrics.

    Attributes:
        prepared: the prepared transactions, whose records wait for a decision.
        add: adds a partition, group or queue to a transaction, on whichever broker coordinates it.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        section, clock, channels = context.config.transactions, context.clock, context.channels
        shared = context.components.require(CoordinatorStore)
        self._check_prepared = PreparedRecordChecks(context.image, clock=clock, disk=context.disk)
        self._markers = MarkerHandler(context.replicas, clock=clock)
        self._batches = StoredBatches(context.replicas, disk=context.disk)
        self._scope = TaskScope("transactions", on_fault=context.on_fault)
        coordinator, codec = TransactionCoordinator(_settings(section)), TransactionRecordCodec()
        coordinator.pool = context.pools["transactions"]
        self.runtime = shared.runtime(coordinator, codec)
        self.topic = topic = InternalTopic(
            TRANSACTION_TOPIC,
            InternalTopicSettings(
                partitions=section.partitions,
                replication_factor=section.replication_factor,
                replication_setting="transactions.replication_factor",
                voters=len(context.config.voter_endpoints()),
            ),
            controller=context.controller_client,
            metadata=context.loader,
            shard_key=coordinator.shard_key,
        )
        participants = ClusterParticipants(
            channels,
            broker_id=context.node_id,
            markers=self._markers,
            offsets=context.components.require(Groups).host,
            queues=_QueueLink(context.components),
            image=context.image,
            coordinator_of=lambda group: coordinator_of(context.image(), GROUP_TOPIC, group),
        )
        self.host = LocalTransactionHost(
            coordinator,
            self.runtime,
            topic=topic,
            image=context.image,
            participants=participants,
            resent=ResentBatches(
                self._batches, peers=Peers(channels, broker_id=context.node_id, clock=clock), image=context.image
            ),
            ids=context.producer_ids,
            clock=clock,
            scope=self._scope,
            stored=StoredIds(shared.store, codec),
            sweep_interval_ms=section.id_expiration_check_interval_ms,
        )
        self.prepared = LocalPreparedHost(
            coordinator,
            self.runtime,
            codec=codec,
            image=context.image,
            clock=clock,
            scope=self._scope,
            pool=context.pools["prepared_transactions"],
        )
        self._client = CoordinatorClient(
            topic,
            local=self.host.add,
            broker_id=context.node_id,
            channels=channels,
            clock=clock,
            is_isolated=context.isolation.is_isolated,
        )
        self.add = AddBatcher(self._client, scope=self._scope)
        context.storage_quotas.waiting += (self.prepared.waiting_sizes,)
        context.settings.watch(lambda current: current.transactions, partial(self._reconfigure, coordinator))

    def _reconfigure(self, coordinator: TransactionCoordinator, section: TransactionsSection) -> None:
        coordinator.settings = _settings(section)
        self.host.sweep_interval.set_length(section.id_expiration_check_interval_ms)

    async def report_refusals(self, report: RefusalReport, *, timeout_ms: int) -> None:
        """See `ReportRefusals`. Coordinators of release 0.14.0 do not know the request."""
        if self._context.image().feature_level >= FEATURE_LEVEL_MAX and self.topic.exists:
            await self._client.report_refusals(report, local=self.host.note_refusals, timeout_ms=timeout_ms)

    def requests(self) -> TransactionRequests:
        """Create the entry point for the transaction requests of one listener."""
        return TransactionRequests(self.host, image=self._context.image, access=self._context.access)

    def prepared_requests(self) -> PreparedRequests:
        """Create the entry point for one listener's requests about prepared transactions."""
        context = self._context
        return PreparedRequests(
            self.prepared,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
            check_records=self._check_prepared,
        )

    def add_services(self, server: RpcServer) -> None:
        context = self._context
        coordinator = TransactionCoordinatorServicer(self.host, self.host.note_refusals)
        server.add_internal(internal.add_TransactionCoordinatorServiceServicer_to_server, coordinator)
        participants = TransactionParticipantServicer(
            markers=self._markers,
            offsets=context.components.require(Groups).host,
            queues=context.components.require(Queues).host,
            batches=self._batches,
        )
        server.add_internal(internal.add_TransactionParticipantServiceServicer_to_server, participants)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        source = TransactionSource(
            lambda: self.runtime.shards,
            host=self.host,
            check_backs=self.prepared.check_backs,
            clock=self._context.clock,
        )
        metrics.add(source.collect)

    async def start(self) -> None:
        self.runtime.start()
        self._scope.spawn(self.host.run_sweeps(), name="sweeps")

    async def close(self) -> None:
        await self.runtime.close()
        await self._scope.close()


class TransactionLink:
    """An `AddToTransaction` that looks up the `Transactions` component on each call.

    Transactions and their participants call each other, so one side has to be built before the other exists.
    """

    def __init__(self, components: Components) -> None:
        self._components = components

    async def __call__(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        return await self._components.require(Transactions).add(
            transaction,
            partitions=partitions,
            groups=groups,
            queues=queues,
            is_announced=is_announced,
            timeout_ms=timeout_ms,
        )

    async def report_refusals(self, report: RefusalReport, *, timeout_ms: int) -> None:
        """See `ReportRefusals`."""
        await self._components.require(Transactions).report_refusals(report, timeout_ms=timeout_ms)


class _QueueLink:
    """Reports the outcome of a transaction to the `Queues` component, which is built later."""

    def __init__(self, components: Components) -> None:
        self._components = components

    async def end_transaction(
        self, name: QueuePartitionKey, transaction: TransactionIdentity, outcome: Outcome, *, timeout_ms: int
    ) -> None:
        await self._components.require(Queues).host.end_transaction(name, transaction, outcome, timeout_ms=timeout_ms)


def _settings(section: TransactionsSection) -> TransactionSettings:
    return TransactionSettings(
        timeout_ms=section.timeout_default_ms,
        timeout_ms_max=section.timeout_max_ms,
        id_expiration_ms=section.id_expiration_ms,
        check_back_delay_ms=section.check_back_delay_ms,
        check_back_delay_max_ms=section.check_back_delay_max_ms,
        check_back_count_max=section.check_back_count_max,
    )
