"""The part of a node's wiring that is about records that come at a time; see `node`."""

from __future__ import annotations

from typing import Any

from logcluster.api.schedule_service import ScheduleServicer
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.dispatcher import ScheduleDispatcher
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost
from logcluster.broker.coordinators.schedules.stored import StoredTimelines
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.forwarding import Forwarder
from logcluster.broker.metadata.controller_client import Channels, ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.schedules import ScheduleRequests
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.config import NodeConfig
from logcluster.core.coordinators.schedules.coordinator import SCHEDULE_TOPIC, ScheduleCoordinator
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.wire.gen.logcluster.v1 import schedules_pb2_grpc
from logcluster.wire.schedule_records import ScheduleRecordCodec


class NodeSchedules:
    """Builds what keeps scheduled records on one broker; `start` it once, `close` it once.

    Args:
        store: that of the broker's coordinators, of every kind.
        ids: for producers.
        forwarder: takes what is due to its partition.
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
        on_fault: FaultHandler,
    ) -> None:
        section = config.schedules
        coordinator, codec = ScheduleCoordinator(), ScheduleRecordCodec()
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
            SCHEDULE_TOPIC,
            InternalTopicSettings(
                partitions=section.partitions,
                replication_factor=section.replication_factor,
                replication_setting="schedules.replication_factor",
                voters=len(config.voter_endpoints()),
            ),
            controller=controller,
            metadata=loader,
        )
        self._scope = TaskScope("schedules", on_fault=on_fault)
        shared: Any = {"stored": StoredTimelines(store, codec), "image": lambda: loader.image, "clock": clock}
        self.host = LocalScheduleHost(coordinator, self.runtime, topic=topic, **shared)
        self.keeper = ScheduleDispatcher(
            coordinator, self.runtime, sender=forwarder, ids=ids, scope=self._scope, **shared
        )

    def start(self) -> None:
        """Begin with the shards that are hosted here."""
        self.runtime.start()
        self._scope.spawn(self.keeper.run(), name="keeper")
        self._scope.spawn(self.keeper.run_sweeps(), name="sweeps")

    async def close(self) -> None:
        """End every shard."""
        await self._scope.close()
        await self.runtime.close()

    def add_services(self, server: Any, *, access: Access, quotas: Quotas, storage: StorageQuotas) -> None:
        """Answer producers and tools on a server."""
        servicer = ScheduleServicer(ScheduleRequests(self.host, access=access, quotas=quotas, storage=storage))
        schedules_pb2_grpc.add_ScheduleServiceServicer_to_server(servicer, server)
