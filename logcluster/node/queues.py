"""The part of a node's wiring that is about queues; see `node`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from logcluster.api.queue_service import QueueServicer
from logcluster.api.queue_state_service import QueueStateServicer
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.coordinators.queues.host import LocalQueueStates
from logcluster.broker.coordinators.queues.state_client import QueueStates
from logcluster.broker.coordinators.queues.stored_queues import StoredQueues
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.forwarding import Forwarder
from logcluster.broker.metadata.controller_client import Channels, ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.queues.all_queues import AllQueues
from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.retention import RetentionGuard
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.config import NodeConfig
from logcluster.core.coordinators.queues.coordinator import QUEUE_TOPIC, QueueCoordinator
from logcluster.core.metadata.group_config import queue_policy
from logcluster.model.transactions import AddToTransaction
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2_grpc as internal
from logcluster.wire.gen.logcluster.v1 import queues_pb2_grpc
from logcluster.wire.queue_records import QueueRecordCodec


class NodeQueues:
    """Builds what serves queues on one broker; `start` it once, `close` it once.

    Args:
        store: that of the broker's coordinators, of every kind.
        random: from 0 to 1.
        ids, forwarder: for dead letters.
        add_to_transaction: asks the coordinator of a transaction.

    Attributes:
        host: the queues of the partitions that this broker leads.
        kept: the state of queues that this broker keeps.
        states: the state of any queue, for who leads its partition.
        everywhere: the queues of all brokers.
    """

    def __init__(  # noqa: PLR0913 - everything that a broker has
        self,
        config: NodeConfig,
        *,
        store: StateStore,
        ids: ProducerIds,
        forwarder: Forwarder,
        replicas: ReplicaManager,
        controller: ControllerClient,
        loader: MetadataLoader,
        channels: Channels,
        clock: Clock,
        disk: DiskExecutor,
        random: Callable[[], float],
        turns: LoopBudget,
        add_to_transaction: AddToTransaction,
        on_fault: FaultHandler,
    ) -> None:
        coordinator = QueueCoordinator(retention_ms=config.groups.offsets_retention_ms)
        codec = QueueRecordCodec()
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
        self.kept = LocalQueueStates(
            coordinator,
            self.runtime,
            image=lambda: loader.image,
            clock=clock,
            stored=StoredQueues(store, codec),
            sweep_interval_ms=config.groups.offsets_retention_check_interval_ms,
        )
        topic = _state_topic(config, coordinator, controller=controller, loader=loader)
        self.states = QueueStates(
            topic, local=self.kept, image=lambda: loader.image, broker_id=config.node.id, channels=channels, clock=clock
        )
        self.host = LocalQueues(
            replicas,
            broker_id=config.node.id,
            image=lambda: loader.image,
            policy_of=lambda group: queue_policy(loader.image.group_config(group)),
            states=self.states,
            clock=clock,
            disk=disk,
            random=random,
            letters=DeadLetterTopics(sender=forwarder, ids=ids, controller=controller, metadata=loader),
            add_to_transaction=add_to_transaction,
            idle_ms_max=config.groups.offsets_retention_ms,
            turns=turns,
            on_fault=on_fault,
        )
        self.everywhere = AllQueues(channels, image=lambda: loader.image)
        self._disk, self._turns, self._scope = disk, turns, TaskScope("queues", on_fault=on_fault)
        guard = RetentionGuard(
            self.host,
            states=self.states,
            has_queues=lambda: QUEUE_TOPIC in loader.image.topic_ids,
            clock=clock,
            scope=self._scope,
        )
        guard.on_release = replicas.watch_retention(guard.release)

    def start(self) -> None:
        """Begin with the shards that are hosted here."""
        self.runtime.start()
        self._scope.spawn(self.kept.run_sweeps(), name="sweeps")

    async def close(self) -> None:
        """End every queue and every shard."""
        await self.host.close()
        await self._scope.close()
        await self.runtime.close()

    def requests(self, access: Access, quotas: Quotas) -> QueueRequests:
        """The entry point for the queue requests of any listener."""
        unpacker = Unpacker(disk=self._disk, turns=self._turns)
        return QueueRequests(
            self.host, kept=self.kept, locate_states=self.states.locate, unpacker=unpacker, access=access, quotas=quotas
        )

    def add_services(self, server: Any, *, access: Access, quotas: Quotas, is_lane: bool) -> None:
        """Answer workers and tools on a server; what brokers ask one another is only on the lane."""
        servicer = QueueServicer(self.requests(access, quotas), turns=self._turns)
        queues_pb2_grpc.add_QueueServiceServicer_to_server(servicer, server)
        if is_lane:
            internal.add_QueueStateServiceServicer_to_server(QueueStateServicer(self.kept), server)


def _state_topic(
    config: NodeConfig, coordinator: QueueCoordinator, *, controller: ControllerClient, loader: MetadataLoader
) -> InternalTopic:
    section = config.queues
    return InternalTopic(
        QUEUE_TOPIC,
        InternalTopicSettings(
            partitions=section.partitions,
            replication_factor=section.replication_factor,
            replication_setting="queues.replication_factor",
            voters=len(config.voter_endpoints()),
        ),
        controller=controller,
        metadata=loader,
        shard_key=coordinator.shard_key,
    )
