"""The part of a node's wiring that is about coordinators: every kind, on one store; see `node`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

from logcluster.api.group_service import GroupServicer
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.forwarding import Forwarder
from logcluster.broker.metadata.controller_client import Channels, ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.config import NodeConfig
from logcluster.node.groups import NodeGroups
from logcluster.node.queues import NodeQueues
from logcluster.node.schedules import NodeSchedules
from logcluster.node.transactions import NodeTransactions
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import FaultHandler
from logcluster.wire.gen.logcluster.v1 import groups_pb2_grpc


class NodeCoordinators:
    """Builds the coordinators of one broker; `start` them once, `close` them once.

    Args:
        store: of all kinds; close it after them.
        ids: for producers.
        random: from 0 to 1.
        random_id: 16 bytes that no other call returns.

    Attributes:
        forwarder: for batches of the cluster's own.
    """

    def __init__(  # noqa: PLR0913 - everything that a broker has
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
        random: Callable[[], float],
        random_id: Callable[[], bytes],
        turns: LoopBudget,
        on_fault: FaultHandler,
    ) -> None:
        self._broker_id = config.node.id
        self.random_id = random_id
        self._stack = AsyncExitStack()
        shared: Any = {
            "store": store,
            "replicas": replicas,
            "controller": controller,
            "loader": loader,
            "channels": channels,
            "clock": clock,
            "disk": disk,
            "on_fault": on_fault,
        }
        self.transactions = NodeTransactions(config, ids=ids, **shared)
        self._stack.push_async_callback(self.transactions.close)
        self.groups = NodeGroups(config, random_id=random_id, add_to_transaction=self.transactions.add, **shared)
        self.transactions.participants.offsets = self.groups.host
        self._stack.push_async_callback(self.groups.close)
        self.forwarder = Forwarder(channels, broker_id=config.node.id, image=lambda: loader.image, clock=clock)
        self.queues = NodeQueues(
            config,
            ids=ids,
            forwarder=self.forwarder,
            add_to_transaction=self.transactions.add,
            random=random,
            turns=turns,
            **shared,
        )
        self.transactions.participants.queues = self.queues.host
        self._stack.push_async_callback(self.queues.close)
        self.schedules = NodeSchedules(config, ids=ids, forwarder=self.forwarder, **shared)
        self._stack.push_async_callback(self.schedules.close)
        for kind in self._kinds:
            loader.subscribe(kind.runtime)
        loader.subscribe(self.queues.host)

    @property
    def _kinds(self) -> tuple[NodeGroups | NodeTransactions | NodeQueues | NodeSchedules, ...]:
        return self.groups, self.transactions, self.queues, self.schedules

    def start(self) -> None:
        """Begin with the shards that are hosted here."""
        for kind in self._kinds:
            kind.start()

    async def close(self) -> None:
        """End every shard."""
        await self._stack.aclose()

    def add_services(
        self, server: Any, *, access: Access, quotas: Quotas, storage: StorageQuotas, is_lane: bool
    ) -> None:
        """Answer clients and tools on a server; what brokers ask one another is only on the lane."""
        groups = GroupServicer(GroupRequests(self.groups.host, access=access), coordinator_id=self._broker_id)
        groups_pb2_grpc.add_GroupServiceServicer_to_server(groups, server)
        self.transactions.add_services(
            server,
            offsets=self.groups.host,
            queues=self.queues.host,
            access=access,
            quotas=quotas,
            storage=storage,
            is_lane=is_lane,
        )
        self.queues.add_services(server, access=access, quotas=quotas, is_lane=is_lane)
        self.schedules.add_services(server, access=access, quotas=quotas, storage=storage)
